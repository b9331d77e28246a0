package disk

import (
	"errors"
	"runtime"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/aio"
)

type countedSyncs struct {
	vfs.File
	plain int
}

func (f *countedSyncs) Fd() uintptr     { return 0 }
func (f *countedSyncs) SyncData() error { f.plain++; return nil }

// A failed sync is never retried, because a retry would succeed although the pages are lost.
func TestOneSyncByEitherPath(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	defer func() { syncAsync = aio.Sync }()
	for _, c := range []struct {
		processors, plain int
		async, want       error
	}{
		{processors: 2, async: syscall.EIO, plain: 1},
		{processors: 1},
		{processors: 1, async: aio.ErrRefused, plain: 1},
		{processors: 1, async: syscall.EIO, want: syscall.EIO},
	} {
		runtime.GOMAXPROCS(c.processors)
		syncAsync = func(uintptr, bool) error { return c.async }
		f := &countedSyncs{}
		if err := (&writable{readable{File: f}, "log"}).SyncData(); !errors.Is(err, c.want) || f.plain != c.plain {
			t.Errorf("%+v: %v, %d plain syncs", c, err, f.plain)
		}
	}
}
