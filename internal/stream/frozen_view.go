package stream

import (
	"errors"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// FrozenView is one state of a stream and its change log. Reading it delays no write, however long that takes.
type FrozenView struct {
	storage.Frozen
	engine storage.Engine
	log    *changelog.Log
	kept   bool
}

// FreezeView returns the state that the caller sees inside Observe, View or an Observer callback. The caller must
// release it.
func (s *Stream) FreezeView() *FrozenView {
	v := &FrozenView{Frozen: s.engine.Freeze(), engine: s.engine}
	if log := s.observers.changes.log.Load(); log != nil {
		v.log = log.Freeze()
	}
	return v
}

// ChangeLog implements changelog.FrozenReader.
func (v *FrozenView) ChangeLog() *changelog.Log { return v.log }

// Load implements storage.Reader. A message that was erased since the view was taken may be reported as not found.
func (v *FrozenView) Load(seq uint64) (storage.Message, error) {
	m, err := v.Frozen.Load(seq)
	if err != nil && !errors.Is(err, storage.ErrNotFound) {
		return v.engine.Load(seq) // Only the engine can distinguish corruption from an erased message.
	}
	return m, err
}

// LoadBatch implements storage.BatchLoader.
func (v *FrozenView) LoadBatch(seqs []uint64, fn func(*storage.Message) bool) error {
	return loadBatch(v.Frozen, seqs, fn)
}

// Err implements storage.Reader.
func (v *FrozenView) Err() error { return errors.Join(v.Frozen.Err(), v.engine.Err()) }

// Keep returns the engine's part of the view, which the caller must then release itself.
func (v *FrozenView) Keep() storage.Frozen {
	v.kept = true
	return v.Frozen
}

// Release ends the view.
func (v *FrozenView) Release() {
	if !v.kept {
		v.Frozen.Release()
	}
}

// loadBatch is storage.BatchLoader.LoadBatch for any reader.
func loadBatch(r storage.Reader, seqs []uint64, fn func(*storage.Message) bool) error {
	if l, ok := r.(storage.BatchLoader); ok {
		return l.LoadBatch(seqs, fn)
	}
	m := new(storage.Message)
	for _, seq := range seqs {
		var ok bool
		var err error
		if *m, ok, err = found(r.Load(seq)); err != nil || ok && !fn(m) {
			return err
		}
	}
	return nil
}
