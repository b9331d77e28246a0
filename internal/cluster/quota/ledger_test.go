package quota

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/sim/simfs"
)

func TestDiskThatRefusesOnlyLargeWritesIsCramped(t *testing.T) {
	l := counted(t, &stores{dirty: 8<<20 - 100_000}, -1)
	if l.Full() || !l.Cramped() || l.Admit(api.FileStorage, 200_000) {
		t.Errorf("with room for %d bytes: full %t, cramped %t", l.disk.Load(), l.Full(), l.Cramped())
	}
	if counted(t, &stores{}, -1).Cramped() {
		t.Error("an empty disk is cramped")
	}
}

func TestOpenReleasesReserveOnlyOnFullDisk(t *testing.T) {
	disk := simfs.New(1, simfs.Journal)
	o := Options{FS: disk, Dir: "/", Stores: &stores{}, Logger: slog.New(slog.DiscardHandler)}
	disk.SetCapacity(32 << 20)
	first, now := NewLedger(o), time.Now()
	if err := errors.Join(first.Open(now), first.Count(now, true), first.Count(now, true)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ capacity, reserved int64 }{{32 << 20, 2 << 20}, {2 << 20, 1 << 20}} {
		disk.SetCapacity(c.capacity)
		l := NewLedger(o)
		if err := l.Open(now); err != nil || l.ballast.bytes() != c.reserved {
			t.Errorf("a disk of %d bytes has %d reserved, want %d; error: %v", c.capacity, l.ballast.bytes(), c.reserved, err)
		}
	}
}
