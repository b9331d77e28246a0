package lsm

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// A compaction that cannot read its input never creates a table, so the failed read itself must delay the retry.
func TestUnreadableInputDelaysFailingCompactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem, broken := vfs.NewMem(), false
		w, err := mem.Create("1.sst", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write([]byte("table")); errors.Join(err, w.Close()) != nil {
			t.Fatal(err)
		}
		fs := backoffFS{errorfs.Wrap(mem, errorfs.InjectorFunc(func(errorfs.Op) error {
			if broken {
				return errorfs.ErrInjected
			}
			return nil
		})), new(retries)}
		table, err := fs.Open("1.sst")
		if err != nil {
			t.Fatal(err)
		}
		read := func() { _, _ = table.ReadAt(make([]byte, 5), 0) }
		expect := func(what string, f func(), want time.Duration) {
			began := time.Now()
			f()
			if time.Since(began) != want {
				t.Errorf("%s took %s, want %s", what, time.Since(began), want)
			}
		}
		broken = true
		expect("a failed read while compactions succeed", read, 0)
		for range 100 {
			fs.retries.compaction.note(errorfs.ErrInjected)
		}
		expect("a failed read", read, retryDelayMax)
		expect("a failed open", func() { _, _ = fs.Open("1.sst") }, retryDelayMax)
		broken = false
		expect("a successful read", read, 0)
	})
}
