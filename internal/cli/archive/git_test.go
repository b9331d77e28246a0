//go:build unix

package archive

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestIgnoredFilesInEveryKindOfCheckout(t *testing.T) {
	const start = `export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@example.com GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@example.com
git init -q repo; cd repo; mkdir conf; printf '.env\n/dist/\n' >.gitignore; echo 1 >conf/app.yml; git add .; git commit -qm first
fill() { mkdir -p "$1"; echo 1 >"$1/.env"; }
`
	const submodule = "git -c protocol.file.allow=always submodule -q add ../repo sub; fill sub/conf"
	for name, c := range map[string]struct {
		script, cwd, dir string
		env              []string // as git sets it for a hook
		want             string
		whole            bool
	}{
		"plain":               {script: "fill conf", cwd: "repo", dir: "conf", want: ".env"},
		"pre-commit hook":     {script: "fill conf", cwd: "repo", dir: "conf", env: []string{"GIT_INDEX_FILE=.git/index"}, want: ".env"},
		"relative GIT_DIR":    {script: "fill conf", cwd: "repo", dir: "conf", env: []string{"GIT_DIR=.git"}, want: ".env"},
		"hook of a work tree": {script: "git worktree add -q ../tree; fill ../tree/conf", cwd: "tree", dir: "conf", env: []string{"GIT_DIR=ROOT/repo/.git/worktrees/tree"}, want: ".env"},
		"hook of a bare repository": {script: "git clone -q --bare . ../bare; fill conf", cwd: "bare", dir: "../repo/conf",
			env: []string{"GIT_DIR=."}, want: ".env"},
		"deployed work tree": {script: "git clone -q --bare . ../bare; mkdir ../www; git --git-dir=../bare --work-tree=../www checkout -qf; fill ../www/conf",
			cwd: "bare", dir: "../www/conf", env: []string{"GIT_DIR=.", "GIT_WORK_TREE=../www"}, want: ".env"},
		"outside the work tree":  {script: "fill ../other", cwd: "repo", dir: "../other", env: []string{"GIT_DIR=.git"}},
		"submodule in a hook":    {script: submodule, cwd: "repo", dir: ".", env: []string{"GIT_DIR=ROOT/repo/.git", "GIT_INDEX_FILE=ROOT/repo/.git/index"}, want: "sub/conf/.env"},
		"inside a submodule":     {script: submodule, cwd: "repo", dir: "sub/conf", want: ".env"},
		"ignored repository":     {script: "git init -q conf/clone; echo 1 >conf/clone/a; echo clone >>.gitignore", cwd: "repo", dir: "conf", want: "clone/a"},
		"build output":           {script: "fill dist/js", cwd: "repo", dir: "dist", want: "js/.env", whole: true},
		"part of build output":   {script: "fill dist/js", cwd: "repo", dir: "dist/js", env: []string{"GIT_DIR=ROOT/repo/.git"}, want: ".env", whole: true},
		"only an ignored file":   {script: "fill secrets", cwd: "repo", dir: "secrets", want: ".env"},
		"all but listed ignored": {script: "fill conf; printf '*\\n!*/\\n!*.yml\\n' >.gitignore", cwd: "repo", dir: "conf", want: ".env"},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			setup := exec.Command("sh", "-ec", start+c.script)
			setup.Dir = root
			if out, err := setup.CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			t.Chdir(filepath.Join(root, c.cwd))
			for _, entry := range c.env {
				name, value, _ := strings.Cut(strings.Replace(entry, "ROOT", root, 1), "=")
				t.Setenv(name, value)
			}
			s, err := Read(c.dir, nil)
			if err != nil {
				t.Fatal(err)
			}
			if names, whole, err := s.Ignored(t.Context()); err != nil || strings.Join(names, " ") != c.want || whole != c.whole {
				t.Errorf("got %q, %t, %v", names, whole, err)
			}
		})
	}
}
