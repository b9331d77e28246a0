//go:build unix

package toolchain

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// standIn is a go command of the version $INSTALLED, which can download other toolchains unless $OFFLINE is set.
const standIn = `#!/bin/sh
version=$INSTALLED
case $GOTOOLCHAIN in go*)
  [ -z "$OFFLINE" ] || { echo "go: toolchain not available" >&2; exit 1; }
  version=$GOTOOLCHAIN
esac
case "$1 $2" in
  "env GOVERSION") echo "$version" ;;
  "env GOTOOLCHAIN") echo "${GOTOOLCHAIN:-auto}" ;;
  build*) echo "built with $version" ;;
esac
`

func read(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// newest returns the Makefile's newest toolchain, such as go1.27.5, and its series, 1.27.
func newest(t *testing.T) (toolchain, series string) {
	m := regexp.MustCompile(`(?m)^GO_NEWEST *:= (go(1\.\d+)\.\d+)$`).FindStringSubmatch(read(t, "../../Makefile"))
	if m == nil {
		t.Fatal("the Makefile lacks GO_NEWEST")
	}
	return m[1], m[2]
}

func TestMakeAvoidsAGoThatIsTooNew(t *testing.T) {
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "go"), []byte(standIn), 0o755); err != nil {
		t.Fatal(err)
	}
	toolchain, series := newest(t)
	advice := "export GOTOOLCHAIN=" + toolchain
	for _, c := range []struct{ installed, env, args, want string }{
		{"go1.26.8", "", "build", "built with go1.26.8"},
		{"go" + series + ".99 X:nodwarf5", "", "build", "built with go" + series + ".99"},
		{"go1.99.0", "", "", "built with " + toolchain},
		{"go1.100rc1", "", "build", "built with " + toolchain},
		{"devel go1.99-abcdef", "", "build", "built with " + toolchain},
		{"go1.99.0", "GOTOOLCHAIN=go1.26.8", "build", "built with go1.26.8"},
		{"go1.99.0", "GOTOOLCHAIN=local", "build GOTOOLCHAIN=go1.26.8", "built with go1.26.8"},
		{"go1.99.0", "GOTOOLCHAIN=local", "build", advice},
		{"go1.99.0", "OFFLINE=1", "build", advice},
		{"go1.99.0", "OFFLINE=1", "help", "List the commands."},
	} {
		cmd := exec.Command("make", strings.Fields(c.args)...)
		cmd.Dir = "../.."
		cmd.Env = append(strings.Fields(c.env), "INSTALLED="+c.installed, "PATH="+bin+":"+os.Getenv("PATH"))
		out, err := cmd.CombinedOutput()
		refused := err != nil && strings.Count(string(out), "\n") == 1
		if !strings.Contains(string(out), c.want) || (err != nil) != refused || refused != (c.want == advice) {
			t.Errorf("%s make %s with %s: %v, want %q in:\n%s", c.env, c.args, c.installed, err, c.want, out)
		}
	}
}

func TestHostedJobsUseTheSupportedGo(t *testing.T) {
	oldest := regexp.MustCompile(`(?m)^go (.*)`).FindStringSubmatch(read(t, "../../go.mod"))[1]
	if !strings.Contains(read(t, "../../.github/workflows/ci.yml"), `"`+oldest+`"`) {
		t.Errorf("ci.yml does not use Go %s", oldest)
	}
	_, series := newest(t)
	for _, name := range []string{"ci", "govulncheck", "release"} {
		if !strings.Contains(read(t, "../../.github/workflows/"+name+".yml"), `"`+series+`.x"`) {
			t.Errorf("%s.yml does not use Go %s", name, series)
		}
	}
}
