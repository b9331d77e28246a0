package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestFlagIsNoValue(t *testing.T) {
	for args, refused := range map[string]bool{
		"import b --force --prune --dry-run": true,
		"import --prune -f":                  true,
		"import --prune --server=x":          true,
		"import --prune --help":              true,
		"import -fs --dry-run":               true,
		"--server --force import":            true,
		"import --prune=--dry-run":           false,
		"import --prune --other --dry-run":   false,
		"import --prune -5 -s -":             false,
		"import --prune -fresh":              false,
		"import -- --prune --dry-run":        false,
	} {
		ran := false
		root, cmd, o := &cobra.Command{Use: "cleat"}, &cobra.Command{Use: "import", Run: func(*cobra.Command, []string) { ran = true }}, new(Options)
		o.AddFlags(root.PersistentFlags())
		root.AddCommand(cmd)
		cmd.Flags().String("prune", "", "")
		cmd.Flags().Bool("dry-run", false, "")
		cmd.Flags().BoolP("force", "f", false, "")
		if code := Main(root, o, strings.Fields(args)); ran == refused || (code == ExitUsage) != refused {
			t.Errorf("%s: ran is %v, exit code %d", args, ran, code)
		}
	}
}
