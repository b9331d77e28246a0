package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// checkFlagValues refuses a flag whose separate value is another of the command's flags. The user has forgotten the
// value, and the parser would silently drop the second flag, even if that is --dry-run. It also enforces RefuseEmpty.
func checkFlagValues(root *cobra.Command, args []string) error {
	cmd, rest, err := root.Find(args)
	if err != nil || cmd.DisableFlagParsing {
		return nil
	}
	cmd.InitDefaultHelpFlag() // This also merges the parents' flags into cmd's.
	fs := cmd.Flags()
	nonEmpty, guarded := cmd.Annotations[nonEmptyAnnotation]
	var refusal error
	// ParseAll sets no flag. The real parse reports its errors.
	_ = fs.ParseAll(rest, func(f *pflag.Flag, value string) error {
		if f.NoOptDefVal == "" && isFlag(fs, value) && follows(rest, f, value) {
			name, _, _ := strings.Cut(value, "=") // The rest may be a password.
			refusal = &Error{Code: ExitUsage, Err: fmt.Errorf("--%s needs a value, but is followed by the flag %s", f.Name, name),
				Hints: []string{fmt.Sprintf("if that is the value, write --%s=VALUE", f.Name)}}
		} else if isBlank(value) && slices.Contains(strings.Fields(nonEmpty), f.Name) {
			refusal = errEmpty("the value of --" + f.Name)
		}
		return refusal
	})
	if i := slices.IndexFunc(fs.Args(), isBlank); guarded && i >= 0 && refusal == nil {
		return errEmpty(fmt.Sprintf("argument %d of %s", i+1, cmd.CommandPath()))
	}
	return refusal
}

const nonEmptyAnnotation = "non-empty"

// RefuseEmpty makes Main refuse to run cmd if an argument, or one of the named flags, is given but empty.
func RefuseEmpty(cmd *cobra.Command, flags ...string) {
	annotations := map[string]string{nonEmptyAnnotation: strings.Join(flags, " ")}
	maps.Copy(annotations, cmd.Annotations) // Commands may share their map.
	cmd.Annotations = annotations
}

func isBlank(value string) bool { return strings.TrimSpace(value) == "" }

func errEmpty(what string) error {
	return WithHints(Usagef("%s is empty, so nothing was changed", what), "check for an unset shell variable")
}

// isFlag reports whether arg is a long flag of fs, or consists of its shorthands.
func isFlag(fs *pflag.FlagSet, arg string) bool {
	name, _, _ := strings.Cut(arg, "=")
	if long, ok := strings.CutPrefix(name, "--"); ok {
		return fs.Lookup(long) != nil
	}
	letters, ok := strings.CutPrefix(name, "-")
	for i := range len(letters) {
		ok = ok && fs.ShorthandLookup(letters[i:i+1]) != nil
	}
	return ok && letters != ""
}

// follows reports whether value is a separate argument directly after the flag f.
func follows(args []string, f *pflag.Flag, value string) bool {
	for i := 1; i < len(args); i++ {
		before := args[i-1]
		short := f.Shorthand != "" && strings.HasPrefix(before, "-") && !strings.HasPrefix(before, "--") && strings.HasSuffix(before, f.Shorthand)
		if args[i] == value && (short || before == "--"+f.Name) {
			return true
		}
	}
	return false
}
