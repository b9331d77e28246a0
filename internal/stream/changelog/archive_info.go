package changelog

import "github.com/cleatkv/cleat/internal/storage"

// TrimmedToFit reports whether the size bound explains a window that is shorter than configured. The other explanation is
// that the window was turned on or extended recently.
func (w *Window) TrimmedToFit(bytesMax uint64) bool {
	if w.head == 0 {
		return false // No record was ever dropped.
	}
	if w.Time > w.Configured {
		return true
	}
	// The last record may have been dropped under another configuration. Assume this one if the window is about full.
	return w.Bytes+max(bytesMax/16, w.Bytes/max(1, w.tail-w.head)) > bytesMax
}

// Retained returns the message of a revision, or the zero Message if the archive does not have it.
func (a *Archive) Retained(seq uint64) storage.Message {
	if next, ok := a.nextRetained(seq); !ok || next != seq {
		return storage.Message{}
	}
	rec, _ := a.record(seq)
	return rec.Message
}

// nextRetained returns the first revision at or above from that the archive has.
func (a *Archive) nextRetained(from uint64) (seq uint64, ok bool) {
	a.records(from, func(rec *Record) bool {
		seq, ok = rec.Seq, true
		return false
	})
	return seq, ok
}
