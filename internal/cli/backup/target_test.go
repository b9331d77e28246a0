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
	for _, err := range []error{verifyErr, explainDamage(c.damaged[someID])} {
		if err == nil || !strings.Contains(err.Error(), "permission denied") || strings.Contains(err.Error(), "damaged") {
			t.Errorf("got %v", err)
		}
	}
}
