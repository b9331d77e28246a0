package durable_test

import (
	"errors"
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/sim/simfs"
)

func read(t *testing.T, disk vfs.FS, path string) string {
	t.Helper()
	f, err := disk.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	b, err := io.ReadAll(f)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// Whichever call to the disk is the last before a power cut, the file has one content or the other, and the new one once
// Replace has said so; directories that were made are there.
func TestPowerCutAtEveryStep(t *testing.T) {
	cut := errors.New("cut")
	for step := 0; ; step++ {
		disk := simfs.New(1, simfs.Strict)
		if err := durable.MakeDir(disk, "a/b"); err != nil {
			t.Fatal(err)
		}
		if err := durable.Replace(disk, "a/b/f", ".new", []byte("old")); err != nil {
			t.Fatal(err)
		}
		calls := 0
		disk.SetHook(func(simfs.Op) error {
			if calls++; calls > step {
				return cut
			}
			return nil
		})
		err := errors.Join(durable.MakeDir(disk, "a/c/d"), durable.Replace(disk, "a/b/f", ".new", []byte("new")))
		disk.SetHook(nil)
		after := disk.CrashClone(simfs.Nothing, uint64(step))
		got := read(t, after, "a/b/f")
		if err == nil {
			if _, missing := after.Stat("a/c/d"); got != "new" || missing != nil {
				t.Fatalf("said to be durable, and then %q, %v", got, missing)
			}
			return
		}
		if got != "old" && got != "new" {
			t.Fatalf("step %d: %q", step, got)
		}
	}
}
