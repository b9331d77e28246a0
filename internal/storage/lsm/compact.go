package lsm

import (
	"context"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// compact compacts a range of keys, and stops waiting if other compactions keep failing. Pebble retries those ahead of a
// manual one, so on a full disk the caller would wait forever, and never flush the deletes that let them fit.
func (d *database) compact(start, end []byte) error {
	return d.explain(d.manual.run(d.stall.next(), func(ctx context.Context) error { return d.Compact(ctx, start, end, false) }))
}

// manualCompactions runs one compaction at a time, and cancels none while the database is open. Pebble 2.1.7 may already
// have picked a queued compaction, and its scheduler panics if that is canceled.
type manualCompactions struct {
	slot   chan struct{} // full while one is running
	open   context.Context
	cancel context.CancelFunc
}

func newManualCompactions() manualCompactions {
	open, cancel := context.WithCancel(context.Background())
	return manualCompactions{make(chan struct{}, 1), open, cancel}
}

// run returns the result of compact, or the cause of ctx if that ends first. The compaction may then still happen.
func (m manualCompactions) run(ctx context.Context, compact func(context.Context) error) error {
	select {
	case m.slot <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	started, result := make(chan struct{}), make(chan error, 1)
	own := compactionContext{m.open, sync.OnceFunc(func() { close(started) })}
	go func() {
		result <- compact(own)
		own.started()
		<-m.slot
	}()
	<-started
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// close ends the wait of a queued compaction. The database must be closed already.
func (m manualCompactions) close() {
	m.cancel()
	m.slot <- struct{}{}
}

// compactionContext reports when Pebble first waits. Until then, Compact uses the memtables, so its caller must not
// return and let the database close.
type compactionContext struct {
	context.Context
	started func()
}

func (c compactionContext) Done() <-chan struct{} {
	c.started()
	return c.Context.Done()
}

// compactionEnded runs under Pebble's lock, so it must not block.
func (d *database) compactionEnded(info pebble.CompactionInfo) {
	d.retries.compaction.note(info.Err)
	if info.Reason != "move" {
		d.noteWritten(info.Output.Tables)
	}
	if d.compactionsFail() {
		d.stall.signal(info.Err)
	}
}

func (d *database) noteWritten(tables []pebble.TableInfo) {
	for i := range tables {
		d.written.Add(int64(tables[i].Size))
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
