package filelog

import (
	"errors"
	"fmt"
	"io"

	"github.com/cleatkv/cleat/internal/storage"
)

// stageSyncBytes is how much of a staged state is written between two fsyncs. Without them, Install would have to sync
// the whole state while it blocks checkpoints.
const stageSyncBytes = 32 << 20

// InstallSnapshot implements storage.Engine.
func (e *Engine) InstallSnapshot(r io.Reader, swap func(publish func())) error {
	return storage.Install(e, r, swap)
}

// staged is a state in new files of the engine's directory. No manifest names them until Install, so the next open
// removes them.
type staged struct {
	e, fresh *Engine
	unsynced int64
	ended    bool // by Install or Discard
}

// StageSnapshot implements storage.Engine.
func (e *Engine) StageSnapshot(r io.Reader) (storage.Staged, error) {
	sr, err := storage.NewSnapshotReader(r)
	if err != nil {
		return nil, err
	}
	s := &staged{e: e, fresh: newEngine(e.dir, e.opts, e.tuning)}
	s.fresh.manifest = &manifest{}
	err = sr.Batches(func(items []storage.SnapshotItem, last bool) error { return s.store(sr.State(), items, last) })
	if err == nil {
		err = s.readBack()
	}
	if err != nil {
		s.Discard()
		return nil, err
	}
	return s, nil
}

// store writes one batch of a snapshot.
func (s *staged) store(state storage.SnapshotState, items []storage.SnapshotItem, last bool) error {
	s.e.staging.Lock()
	defer s.e.staging.Unlock()
	if s.e.closed.Load() {
		return errClosed
	}
	tx := s.fresh.begin()
	defer tx.Discard()
	if err := storage.StoreItems(tx, items); err != nil {
		return err
	}
	if last {
		tx.SetLast(state.LastSeq, state.LastTime)
	}
	s.unsynced += tx.written
	if err := tx.Commit(state.Applied); err != nil {
		return err
	}
	if s.unsynced < stageSyncBytes && !last {
		return nil
	}
	s.unsynced = 0
	v := s.fresh.View()
	if err := v.tail.flush(true); err != nil {
		return err
	}
	for _, b := range v.blocks {
		if err := b.sync(); err != nil {
			return err
		}
	}
	return nil
}

// readBack verifies the checksums in the new files, which are what the replica will serve.
func (s *staged) readBack() error {
	v := *s.fresh.View()
	v.tail = nil
	f := frozen{view: &v}
	err := f.Walk(func(*storage.Message) error { return nil }, func(string, []byte) error { return nil })
	if err != nil {
		return fmt.Errorf("storage: read the staged snapshot back: %w", err)
	}
	return nil
}

// Applied implements storage.Staged.
func (s *staged) Applied() storage.Applied { return s.fresh.Applied() }

// Install implements storage.Staged. The manifest of the staged state's first checkpoint makes it the engine's state.
func (s *staged) Install(swap func(publish func())) error {
	s.e.work.Lock()
	defer s.e.work.Unlock()
	defer s.Discard()
	if s.e.closed.Load() {
		return errClosed
	}
	if s.ended {
		return errors.New("storage: the staged snapshot was discarded")
	}
	if err := s.fresh.checkpoint(); err != nil {
		return err
	}
	s.ended = true
	return s.e.become(s.fresh, swap)
}

// Discard implements storage.Staged.
func (s *staged) Discard() {
	if !s.ended {
		s.ended = true
		s.fresh.abandon()
	}
}

// abandon gives up an engine whose state never became that of the directory. Files whose manifest
// may be on disk all the same stay until the directory is next opened.
func (e *Engine) abandon() {
	for _, b := range e.View().blocks {
		b.doomed.Store(e.dir.failed() == nil)
		b.release()
	}
}

// become makes the state of fresh that of e, whose old files it gives up.
func (e *Engine) become(fresh *Engine, swap func(publish func())) error {
	v := *fresh.View()
	old := e.View()
	v.version, v.unread = old.version+1, &e.unread
	var erase []place
	publish := func() {
		e.change.Lock()
		defer e.change.Unlock()
		erase = e.since.erase
		e.active, e.limit, e.since = fresh.active, fresh.limit, fresh.since
		e.moving, e.pager = nil, fresh.pager
		e.recent.reset()
		e.Publish(&v)
		e.Whole()
		e.unread.Store(nil)
		e.damage.Store(nil) // What was damaged is no longer a part of the state.
	}
	if swap == nil {
		publish()
	} else {
		swap(publish)
	}

	c := &checkpoint{e: e, v: old, took: changes{erase: erase}}
	err := c.erase()
	e.doom(old.blocks)
	if e.index != nil {
		e.index.remove()
	}
	e.manifest, e.index, e.saved = fresh.manifest, fresh.index, v.version
	e.victim, e.upkeep, e.round = nil, pageUpkeep{}, round{}
	e.durable.Store(fresh.durable.Load())
	e.dirty.Store(0)
	return err
}
