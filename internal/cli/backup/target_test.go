package backup

import (
	"context"
	"io"
	"io/fs"
	"os"
	"strings"
	"testing"
)

const someID = "20260101T000000.000Z-abcdef"

func TestOnlyASharedDirectoryOpensFilesToItsGroup(t *testing.T) {
	for mode, want := range map[fs.FileMode][2]fs.FileMode{0o775: {0o700, 0o600}, fs.ModeSetgid | 0o750: {0o700, 0o600}, fs.ModeSetgid | 0o775: {0o770, 0o660}} {
		d := directory(t.TempDir())
		if err := os.Chmod(string(d), mode); err != nil {
			t.Fatal(err)
		}
		if err := writeRecord(t.Context(), d, "a/b", 1); err != nil {
			t.Fatal(err)
		}
		for i, name := range []string{"a", "a/b"} {
			if info, err := os.Stat(d.path(name)); err != nil || info.Mode().Perm() != want[i] {
				t.Errorf("%s in a directory with mode %v: %v, %v", name, mode, info, err)
			}
		}
	}
}

// foreignDirectory is a target whose files belong to another user.
type foreignDirectory struct{ directory }

func (d foreignDirectory) open(_ context.Context, name string) (io.ReadCloser, error) {
	return nil, &fs.PathError{Op: "open", Path: d.path(name), Err: fs.ErrPermission}
}

func TestPermissionErrorIsNotDamage(t *testing.T) {
	s := &Store{Target: foreignDirectory{directory(t.TempDir())}}
	if err := writeRecord(t.Context(), s.Target, someID+"/"+headName, 1); err != nil {
		t.Fatal(err)
	}
	if list, err := s.List(t.Context()); err != nil || len(list) != 1 || list[0].Status != StatusUnreadable {
		t.Fatalf("list: %+v, %v", list, err)
	}
	c, _ := s.catalog(t.Context())
	_, verifyErr := s.Verify(t.Context())
	_, fromErr := s.choosePoints(t.Context(), c, &RestoreOptions{From: "lost"})
	for _, err := range []error{verifyErr, explainDamage(fromErr), explainDamage(c.damaged[someID])} {
		if err == nil || !strings.Contains(err.Error(), "permission denied") || strings.Contains(err.Error(), "damaged") {
			t.Errorf("got %v", err)
		}
	}
}

func TestProbeLeavesNothingBehind(t *testing.T) {
	dir := t.TempDir()
	s := &Store{Target: directory(dir + "/new/backups")}
	if err := s.Probe(t.Context()); err != nil || len(must(os.ReadDir(dir))) > 0 {
		t.Errorf("%v, %v", err, must(os.ReadDir(dir)))
	}
	os.WriteFile(dir+"/new", nil, 0o600)
	if s.Probe(t.Context()) == nil {
		t.Error("a target below a file passes")
	}
}
