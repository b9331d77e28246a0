package filelog

import (
	"errors"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/sim/simfs"
)

// The disk fails at each call in turn while an engine is created, and then recovers. Whatever the second attempt
// reports as durable must survive a power cut. That includes the directory entry, which the first attempt may have
// created without an fsync.
func TestOpenAgainAfterFailure(t *testing.T) {
	for step := 0; ; step++ {
		disk := simfs.New(1, simfs.Strict)
		store, err := OpenStore(disk, "store")
		if err != nil {
			t.Fatal(err)
		}
		calls := 0
		disk.SetHook(func(simfs.Op) error {
			calls++
			if calls > step {
				return errors.New("the disk does not answer")
			}
			return nil
		})
		if _, err = store.Open("a", storage.Options{}); err == nil {
			return
		}
		disk.SetHook(nil)
		e, err := store.Open("a", storage.Options{})
		if err == nil {
			err = errors.Join(e.Begin().Commit(storage.Applied{Index: 7, Term: 1}), e.Checkpoint())
		}
		if err == nil {
			store, err = OpenStore(disk.CrashClone(simfs.Nothing, 1), "store")
		}
		if err == nil {
			e, err = store.Open("a", storage.Options{})
		}
		if err != nil || e.Applied().Index != 7 {
			t.Fatalf("failure from call %d on: the checkpoint is gone: %v", step, err)
		}
	}
}
