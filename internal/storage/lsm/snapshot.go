package lsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/cleatkv/cleat/internal/storage"
)

// snapshotStepBytes is how much of a snapshot is read with one iterator.
const snapshotStepBytes = 1 << 20

var errStepFull = errors.New("storage: the step of the snapshot is full")

// WriteSnapshot implements storage.Engine. It reads a Pebble snapshot, which keeps only the values that are replaced
// meanwhile. An iterator would keep every table that is compacted, so none stays open while w blocks.
func (e *Engine) WriteSnapshot(w io.Writer) (storage.Applied, error) {
	if e.closed.Load() {
		return storage.Applied{}, errClosed
	}
	f := e.Freeze().(*frozen)
	defer f.Release()
	f.SetName(storage.SnapshotReaderName)
	if err := f.Err(); err != nil {
		return storage.Applied{}, err
	}
	before := e.db.pinnedBytes()
	storage.ReportPinned(w, func() int64 { return e.db.pinnedBytes() - before })

	var step bytes.Buffer
	st := f.g.st
	sw, err := storage.NewSnapshotWriter(&step, storage.SnapshotState{
		Applied: st.applied, LastSeq: st.LastSeq, LastTime: st.LastTime, Msgs: st.Msgs, Bytes: st.Bytes,
	})
	var next walkFrom
	for done := false; !done && err == nil; {
		if e.closed.Load() {
			return storage.Applied{}, errClosed
		}
		if done, err = f.writeStep(sw, &step, &next); err == nil {
			_, err = step.WriteTo(w)
		}
	}
	return st.applied, err
}

// writeStep continues a snapshot at next, until step, the destination of sw, is full. It reports whether the snapshot is
// complete.
func (f *frozen) writeStep(sw *storage.SnapshotWriter, step *bytes.Buffer, next *walkFrom) (done bool, err error) {
	stopIfFull := func(err error) error {
		if err == nil && step.Len() >= snapshotStepBytes {
			return errStepFull
		}
		return err
	}
	g, v := f.read()
	err = v.walk(*next, func(m *storage.Message) error {
		next.seq = m.Seq + 1
		return stopIfFull(sw.Message(m))
	}, func(key string, value []byte) error {
		next.key = key + "\x00"
		return stopIfFull(sw.Aux(key, value))
	})
	switch broken := f.end(g, v); {
	case broken != nil:
		return false, broken
	case errors.Is(err, errStepFull):
		return false, nil
	case err != nil:
		return false, err
	}
	return true, sw.Close()
}

// pinnedBytes is the total that flushes and compactions have written only because of open snapshots. It counts a value
// each time that it is rewritten, so a difference is an upper estimate.
func (d *database) pinnedBytes() int64 { return int64(d.Metrics().Snapshots.PinnedSize) }

// LiveDiskBytes implements storage.DiskUser. It includes removed data that no compaction has reached yet.
func (e *Engine) LiveDiskBytes() int64 { return e.db.diskBytes(e.current.Load().keyed) }

func (d *database) diskBytes(k keyed) int64 {
	bytes, err := d.EstimateDiskUsage(k.all())
	if err != nil {
		return 0 // The next read of the table reports the error.
	}
	return int64(min(bytes, math.MaxInt64))
}

// InstallSnapshot implements storage.Engine.
func (e *Engine) InstallSnapshot(r io.Reader, swap func(publish func())) error {
	return storage.Install(e, r, swap)
}

// staged is a state under a new number. No name leads to it until Install, so OpenStore removes it.
type staged struct {
	keyed
	e     *Engine
	st    *state
	ended bool // by Install or Discard
}

// StageSnapshot implements storage.Engine.
func (e *Engine) StageSnapshot(r io.Reader) (storage.Staged, error) {
	sr, err := storage.NewSnapshotReader(r)
	if err != nil {
		return nil, err
	}
	s := &staged{e: e, st: emptyState()}
	if s.keyed, err = e.db.newNumber(); err != nil {
		return nil, err
	}
	err = sr.Batches(func(items []storage.SnapshotItem, last bool) error { return s.store(sr.State(), items, last) })
	if err == nil {
		err = e.db.flush() // The name must not lead to what is not there.
	}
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
	if s.e.closed.Load() {
		return errClosed
	}
	t := s.e.db.begin(s.keyed, s.st)
	err := storage.StoreItems(t, items)
	if last {
		t.setLast(state.LastSeq, state.LastTime)
	}
	if err == nil {
		err = t.write(state.Applied)
	}
	s.st = t.st
	return errors.Join(err, t.release())
}

// readBack verifies the checksums in the new tables, which are what the replica will serve.
func (s *staged) readBack() error {
	reader := &Engine{db: s.e.db, name: s.e.name}
	reader.current.Store(&generation{keyed: s.keyed, st: s.st, users: newUsers(func() {})})
	if _, err := reader.WriteSnapshot(io.Discard); err != nil {
		return fmt.Errorf("storage: read the staged snapshot back: %w", err)
	}
	return nil
}

// Applied implements storage.Staged.
func (s *staged) Applied() storage.Applied { return s.st.applied }

// Install implements storage.Staged. The engine's name is given the new number, and the old keys go once nobody reads
// them.
func (s *staged) Install(swap func(publish func())) error {
	e := s.e
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		s.Discard()
		return errClosed
	}
	if s.ended {
		return errors.New("storage: the staged snapshot was discarded")
	}
	s.ended = true // Even after an error, the name may lead to it.
	if err := e.db.rename(e.name, s.keyed); err != nil {
		return err
	}
	// The name leads to the new state now: whatever fails, the engine must not go on with the old one.
	publish := func() {
		e.change.Lock()
		defer e.change.Unlock()
		old := e.current.Load()
		e.current.Store(&generation{keyed: s.keyed, st: s.st, users: e.db.users(s.keyed)})
		old.users.release()
		e.durable.Lock()
		e.durable.applied = s.st.applied
		e.durable.Unlock()
		e.dirty.Store(0)
		e.err.Store(nil) // What could not be read is no longer a part of the state.
	}
	if swap == nil {
		publish()
	} else {
		swap(publish)
	}
	e.db.floor.raise(s.keyed, s.st.applied.Index)
	return e.db.saveFloor()
}

// Discard implements storage.Staged.
func (s *staged) Discard() {
	if !s.ended {
		s.ended = true
		_ = s.e.db.erase(s.keyed) // If this fails, OpenStore removes the keys.
	}
}
