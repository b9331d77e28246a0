//go:build linux || darwin

package export

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

func TestReplaceKeepsGroup(t *testing.T) {
	groups, _ := os.Getgroups()
	groups = slices.DeleteFunc(groups, func(g int) bool { return g == os.Getegid() })
	if os.Geteuid() == 0 {
		groups = []int{33}
	}
	if len(groups) == 0 {
		t.Skip("this user has only one group")
	}
	path := filepath.Join(t.TempDir(), "app.json")
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Chown(path, -1, groups[0]), os.Chmod(path, 0o640)); err != nil {
		t.Skip("cannot change the group: ", err)
	}
	if changed, err := (File{Path: path, Warn: func(err error) { t.Error(err) }}).Replace(&Content{Data: []byte("{}")}); !changed || err != nil {
		t.Fatal(changed, err)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if gid := info.Sys().(*syscall.Stat_t).Gid; int(gid) != groups[0] || info.Mode().Perm() != 0o640 {
		t.Errorf("the file has group %d and mode %v", gid, info.Mode())
	}
}
