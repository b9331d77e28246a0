package lsm

import (
	"context"
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// compact compacts a range of keys, and gives up if other compactions keep failing. Pebble retries those ahead of a manual
// one, so on a full disk the caller would wait forever, and never flush the deletes that let them fit.
func (d *database) compact(start, end []byte) error {
	ctx := d.stall.next()
	err := d.Compact(ctx, start, end, false)
	if errors.Is(err, context.Canceled) {
		err = context.Cause(ctx)
	}
	return d.explain(err)
}

// compactionEnded runs under Pebble's lock, so it must not block.
func (d *database) compactionEnded(info pebble.CompactionInfo) {
	d.retries.compaction.note(info.Err)
	if d.compactionsFail() {
		d.stall.signal(info.Err)
	}
}

// compactionsFail reports whether more compactions have failed in a row than a transient error explains.
func (d *database) compactionsFail() bool { return d.retries.compaction.delay() > 0 }

// stallSignal passes a compaction's error to the manual compactions that are waiting.
type stallSignal struct {
	mu     sync.Mutex
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// next returns a context that the next signal cancels.
func (s *stallSignal) next() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx == nil || s.ctx.Err() != nil {
		s.ctx, s.cancel = context.WithCancelCause(context.Background())
	}
	return s.ctx
}

func (s *stallSignal) signal(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cancel != nil {
		s.cancel(err)
	}
}
