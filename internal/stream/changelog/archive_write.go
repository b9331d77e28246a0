package changelog

import (
	"encoding/binary"
	"fmt"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// trimMax bounds the records that one log entry drops beyond the number that it adds, so that a backlog does not block
// the shard.
const trimMax = 8192

// Writer changes an archive within one transaction of the engine.
type Writer struct {
	Archive
	tx     storage.Tx
	before Window
	buf    []byte
}

// NewWriter starts a change to the archive whose current window is w.
func NewWriter(tx storage.Tx, w Window) *Writer {
	return &Writer{Archive: Archive{Window: w, r: tx}, tx: tx, before: w}
}

// Configure turns recording on or off. A window that is turned on starts now.
func (w *Writer) Configure(record bool, now int64) {
	if record && !w.Recording {
		last := w.tx.State().LastSeq
		w.Seq, w.Time, w.Partial, w.Resume = last, now, false, last+1
	}
	w.Recording, w.Configured = record, now
}

// Add records a message that has left the engine. If it is Withdrawn and the Oldest of its key, the values that it had
// superseded are withdrawn too, as in Log.Remove.
func (w *Writer) Add(rec *Record) {
	sweep := rec.Is(Withdrawn) && rec.Is(Oldest)
	if sweep {
		rec.sweep()
	}
	if rec.Is(Erased) {
		rec.erase()
	}
	w.put(rec)
	w.tx.SetAux(numbered(keyPrefix(rec.Subject), ^rec.Seq), nil)
	w.buf = binary.AppendUvarint(w.buf[:0], rec.Seq)
	w.tx.SetAux(numbered(auxQueue, w.tail), w.buf)
	if w.head == w.tail {
		w.headTime = rec.Removed
	}
	w.tail++
	if sweep {
		w.rewrite(rec.Subject, rec.Seq-1, swept, (*Record).sweep)
	}
}

// sweep withdraws a value. Markers stay readable.
func (rec *Record) sweep() {
	if rec.Flags |= swept | Withdrawn; rec.Is(Marker) {
		rec.Flags &^= Withdrawn
	}
}

// erase drops a value. The record stays, so that readers can tell an erased value from an absent key.
func (rec *Record) erase() {
	if rec.Is(Marker) {
		rec.Flags &^= Erased
		rec.Data = nil
		return
	}
	rec.Flags |= Erased | Withdrawn
	rec.Header, rec.Data = nil, nil
}

func (w *Writer) put(rec *Record) {
	w.buf = rec.encode(w.buf[:0])
	w.tx.SetAux(numbered(auxRecord, rec.Seq), w.buf)
	w.Bytes += rec.bytes()
}

// rewrite changes a key's records at or below a revision, back to the first one that has the flag done.
func (w *Writer) rewrite(subj string, upTo uint64, done Flags, change func(*Record)) {
	w.history(subj, upTo, func(rec *Record) bool {
		if rec.Is(done) {
			return false
		}
		w.Bytes -= rec.bytes()
		rec.Flags |= done
		change(rec)
		w.put(rec)
		return true
	})
}

// Erase erases the retained values at or below a revision of the keys that match the filter. The engine must have no
// such message left.
func (w *Writer) Erase(filter string, upTo uint64) {
	w.subjects(filter, "", func(subj string) bool {
		if subject.Match(filter, subj) {
			w.rewrite(subj, upTo, cleared, (*Record).erase)
		}
		return true
	})
}

// Finish drops the records that were removed at or before the horizon or exceed bytesMax, and stores the window. It
// returns the new window, or nil if the archive is gone.
func (w *Writer) Finish(horizon int64, bytesMax uint64) (*Window, error) {
	budget := trimMax + w.tail - w.before.tail
	for ; budget > 0 && w.head < w.tail && (!w.Recording || w.headTime <= horizon || w.Bytes > bytesMax); budget-- {
		if !w.dropHead() {
			break
		}
	}
	if err := w.Err(); err != nil {
		return nil, fmt.Errorf("changelog: update the retention window: %w", err)
	}
	if !w.Recording && w.head == w.tail {
		w.tx.DeleteAux(auxWindow)
		return nil, nil
	}
	after := w.Window
	if after != w.before {
		w.tx.SetAux(auxWindow, after.encode())
	}
	return &after, nil
}

// dropHead deletes the oldest record and moves the start of the window past it.
func (w *Writer) dropHead() bool {
	rec, ok := w.queued(w.head)
	if !ok {
		return false
	}
	w.tx.DeleteAux(numbered(auxQueue, w.head))
	w.tx.DeleteAux(numbered(auxRecord, rec.Seq))
	w.tx.DeleteAux(numbered(keyPrefix(rec.Subject), ^rec.Seq))
	w.Bytes -= rec.bytes()
	w.Time, w.Resume = max(w.Time, rec.Removed), max(w.Resume, rec.Seq+1)
	if rec.After >= w.Seq {
		w.Seq, w.Partial = rec.After, !rec.Is(Displaced)
	}
	if w.head++; w.head < w.tail {
		rec, ok = w.queued(w.head)
		w.headTime = rec.Removed
	}
	return ok
}

func (w *Writer) queued(position uint64) (Record, bool) {
	b, _ := w.tx.Aux(numbered(auxQueue, position))
	seq, _ := binary.Uvarint(b) // If it is missing, this is 0, which has no record.
	return w.record(seq)
}
