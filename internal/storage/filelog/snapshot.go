package filelog

import (
	"errors"
	"io"

	"github.com/cleatkv/cleat/internal/storage"
)

const installBytes = 1 << 20 // of a snapshot, taken into one change

// WriteSnapshot implements storage.Engine. No file of the view goes while it runs: checkpoints and
// compaction wait for it.
func (e *Engine) WriteSnapshot(w io.Writer) (storage.Applied, error) {
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return storage.Applied{}, errClosed
	}
	if err := e.Current.Err(); err != nil {
		return storage.Applied{}, err
	}
	v := e.View()
	return v.Applied(), e.noted(v.WriteSnapshot(w, v.read, v))
}

// InstallSnapshot implements storage.Engine. The new state is built beside the old one, in new
// files; the manifest of its first checkpoint makes it the state.
func (e *Engine) InstallSnapshot(r io.Reader, swap func(publish func())) error {
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return errClosed
	}
	if err := e.dir.failed(); err != nil {
		return err
	}
	fresh := newEngine(e.dir, e.opts, e.tuning)
	fresh.manifest = &manifest{}
	if err := fresh.fill(r); err != nil {
		fresh.abandon()
		return err
	}
	if err := fresh.checkpoint(); err != nil {
		fresh.abandon()
		return err
	}
	return e.become(fresh, swap)
}

// fill appends everything in a snapshot stream.
func (e *Engine) fill(r io.Reader) error {
	sr, err := storage.NewSnapshotReader(r)
	if err != nil {
		return err
	}
	s := sr.State()
	for done := false; !done; {
		tx := e.begin()
		for tx.written < installBytes && !done {
			it, err := sr.Next()
			switch {
			case errors.Is(err, io.EOF):
				done = true
				tx.SetLast(s.LastSeq, s.LastTime)
			case err != nil:
			case it.Message == nil:
				tx.SetAux(it.Key, it.Value)
			default:
				err = tx.Append(*it.Message)
			}
			if err != nil && !done {
				tx.Discard()
				return err
			}
		}
		if err := tx.Commit(s.Applied); err != nil {
			return err
		}
	}
	return nil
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

	c := &checkpoint{v: old, took: changes{erase: erase}}
	err := c.erase()
	for _, b := range old.blocks {
		b.doomed.Store(true)
		b.release()
	}
	if e.index != nil {
		e.index.remove()
	}
	e.manifest, e.index, e.saved = fresh.manifest, fresh.index, v.version
	e.victim, e.upkeep = nil, pageUpkeep{}
	e.durable.Store(fresh.durable.Load())
	e.dirty.Store(0)
	return err
}
