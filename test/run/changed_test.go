package main

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestChangedPackagesAreQuick(t *testing.T) {
	s := parseSplit("./a\n./b TestX\n")
	list := func(patterns ...string) (paths []string, _ error) {
		if patterns[0] == "./..." {
			patterns = []string{"a", "b", "c", "c/d"}
		}
		for _, p := range patterns {
			paths = append(paths, path.Join(module, strings.TrimPrefix(p, module)))
		}
		return paths, nil
	}
	for _, c := range []struct{ files, quick, rest string }{
		{"README.md docs/cli.md", "[[./a] [-run ^TestX$ ./b]]", "[[-skip ^TestX$ ./b] [/c /c/d]]"},
		{"c/d/x.go c/d/y.go", "[[./a /c/d] [-run ^TestX$ ./b]]", "[[-skip ^TestX$ ./b] [/c]]"},
		{"b/testdata/script/x.txtar", "[[./a /b]]", "[[/c /c/d]]"},
	} {
		for flag, want := range map[string]string{"-quick": c.quick, "-rest": c.rest} {
			commands, err := s.commands([]string{flag}, func() []string { return strings.Fields(c.files) }, list)
			if got := strings.ReplaceAll(fmt.Sprint(commands), module, ""); err != nil || got != want {
				t.Errorf("after a change of %s, %s runs %v (%v), want %s", c.files, flag, got, err, want)
			}
		}
	}
}

func TestChangedFiles(t *testing.T) {
	dir := t.TempDir()
	git := func(args string) {
		t.Helper()
		cmd := exec.Command("git", strings.Fields("-c user.name=test -c user.email=test@example.com "+args)...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GIT_CONFIG_GLOBAL="+os.DevNull)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("git %s: %v\n%s", args, err, out)
		}
	}
	write := func(name, content string) { os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644) }
	expect := func(want ...string) {
		t.Helper()
		if got := changedFiles(dir); !slices.Equal(got, want) {
			t.Errorf("changed files: %q, want %q", got, want)
		}
	}
	write("edited", "1")
	write("moved", "1")
	git("init -b main")
	expect() // There is no commit to compare with.
	git("add .")
	git("commit -m first")
	expect()
	git("checkout -b topic")
	git("mv moved renamed")
	git("commit -m second")
	write("edited", "2")
	write("né w", "1")
	expect("edited", "moved", "renamed", "né w")
}
