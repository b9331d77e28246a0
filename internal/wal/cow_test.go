package wal

import (
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/sim/simfs"
)

// On a copy-on-write file system, any write or removal can fail for lack of space, also after a part was written. The
// log waits, and loses nothing if it crashes meanwhile.
func TestWALFullCopyOnWriteDisk(t *testing.T) {
	for seed := range uint64(5) {
		fs, random := simfs.New(seed, simfs.Strict), rand.New(rand.NewPCG(seed, 0))
		l, err := Open(damageOptions(fs))
		if err != nil {
			t.Fatal(err)
		}
		fs.SetHook(func(op simfs.Op) error {
			if (op.Kind == "write" || op.Kind == "remove") && random.IntN(4) == 0 {
				return syscall.ENOSPC
			}
			return nil
		})
		waits := 0
		for i := uint64(1); i <= 80; i++ {
			u := Update{Group: 1, Entries: entries(1, i, i+1, 1, 900)}
			if i == 60 {
				u.Compact = Position{30, 1}
			}
			for l.Submit([]Update{u}, nil); !l.Step(); waits++ {
				if !l.NoSpace() || waits > 10_000 {
					t.Fatalf("seed %d: the log is stuck, and NoSpace is %t", seed, l.NoSpace())
				}
				crashed, err := Open(damageOptions(fs.CrashClone(simfs.Outcome(waits%4), seed)))
				if err != nil {
					t.Fatalf("seed %d: crash at entry %d: %v", seed, i, err)
				}
				if s, _ := crashed.State(1); s.Last+1 < i || s.Damage != nil {
					t.Fatalf("seed %d: crash at entry %d: %+v", seed, i, s)
				}
				crashed.closeFiles()
			}
		}
		fs.SetHook(nil)
		l.LookForSpace()
		put(t, l, Update{Group: 1, Entries: entries(1, 81, 82, 1, 900)})
		for _, s := range l.files.open {
			if s != l.w.active && !s.sealed {
				t.Errorf("seed %d: segment %d was never sealed", seed, s.number)
			}
		}
		if full, err := l.NoSpace(), l.Close(); full || err != nil || waits == 0 {
			t.Fatalf("seed %d: after %d waits, NoSpace is %t and Close returns %v", seed, waits, full, err)
		}
	}
}

func TestWALNeverRetriesFsyncOnFullDisk(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	l, syncs := testLog(t, fs, func(o *Options) { o.OnError = func(error) {} }), 0
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind != "sync-data" {
			return nil
		}
		syncs++
		return syscall.ENOSPC
	})
	var result error
	l.Submit([]Update{{Group: 1, Entries: entries(1, 1, 2, 1, 100)}}, func(err error) { result = err })
	l.Step()
	l.Step()
	if err := l.Close(); err == nil || result == nil || syncs != 1 {
		t.Errorf("%d fsyncs; the update got %v, and Close %v", syncs, result, err)
	}
}
