//go:build unix

package archive

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// checkout returns a directory with files whose content is "*.log", which makes sense as a .gitignore.
func checkout(t *testing.T, names string) string {
	dir := t.TempDir()
	for name := range strings.FieldsSeq(names) {
		file := filepath.Join(dir, name)
		err := cmp.Or(os.MkdirAll(filepath.Dir(file), 0o755), os.Chmod(filepath.Dir(file), 0o755),
			os.WriteFile(file, []byte("*.log\n"), 0o644), os.Chmod(file, 0o644))
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestExclude(t *testing.T) {
	dir := checkout(t, ".env a.key tls/.env tls/a.key tls/old/a.key")
	for text, left := range map[string]string{
		".env":         "a.key tls tls/a.key tls/old tls/old/a.key",
		"/.env":        "a.key tls tls/.env tls/a.key tls/old tls/old/a.key",
		"./tls/":       ".env a.key",
		"*.key":        ".env tls tls/.env tls/old",
		"**/*.key":     ".env tls tls/.env tls/old",
		"[!.]*.key":    ".env tls tls/.env tls/old",
		"tls/*.key":    ".env a.key tls tls/.env tls/old tls/old/a.key",
		"tls/**/a.key": ".env a.key tls tls/.env tls/old",
		"tls/**":       ".env a.key tls",
		"old/":         ".env a.key tls tls/.env tls/a.key",
		"a.key/":       ".env a.key tls tls/.env tls/a.key tls/old tls/old/a.key",
	} {
		p, invalid := ParsePattern(text)
		tree, err := Load(dir, p)
		if got := strings.Join(tree.Names(), " "); got != left || cmp.Or(invalid, err) != nil {
			t.Errorf("%s leaves %q: %v", text, got, cmp.Or(invalid, err))
		}
	}
	for _, text := range []string{"", "/", ".", "[", "!a", "../a", "a//b", `a\`} {
		if _, err := ParsePattern(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestPrivateAndIgnoredFiles(t *testing.T) {
	root := checkout(t, ".gitignore d/a.log d/tracked.log d/left.log d/key d/ssh/id d/nested/.gitignore d/nested/b.log")
	git := exec.Command("sh", "-c", "git init -q && git add -f d/tracked.log && git init -q d/nested && chmod 600 d/key && chmod 700 d d/ssh")
	git.Dir = root
	if out, err := git.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	left, _ := ParsePattern("left.log")
	s, err := Read(filepath.Join(root, "d"), []Pattern{left})
	if got := strings.Join(s.Private, " "); err != nil || got != "key ssh/id" {
		t.Errorf("private: %q, %v", got, err)
	}
	if names, _, err := s.Ignored(t.Context()); err != nil || strings.Join(names, " ") != "a.log nested/b.log" {
		t.Errorf("ignored: %q, %v", names, err)
	}
}

func TestMountedConfigMap(t *testing.T) {
	dir := checkout(t, "..2027_01_01/a.yml")
	data := filepath.Join(dir, "..data")
	if err := cmp.Or(os.Symlink("..2027_01_01", data), os.Symlink("..data/a.yml", filepath.Join(dir, "a.yml"))); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(dir); err == nil || !strings.HasSuffix(err.Error(), "--dir "+data) {
		t.Errorf("got %v", err)
	}
	if tree, err := Load(data); err != nil || tree.Files() != 1 {
		t.Errorf("got %v, %v", tree.Names(), err)
	}
}

func TestLinkOfAnEnabledSite(t *testing.T) {
	dir := checkout(t, "sites-available/shop sites-enabled/blog")
	if err := os.Symlink("../sites-available/shop", filepath.Join(dir, "sites-enabled/shop")); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(dir); err == nil || strings.Contains(err.Error(), "--exclude") || !strings.Contains(err.Error(), "regular files from sites-enabled") {
		t.Errorf("got %v", err)
	}
}
