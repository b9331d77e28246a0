package changelog

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"

	"github.com/cleatkv/cleat/internal/fields"
)

// batchMax bounds the removals in one batch, because following a link decodes a whole batch.
const batchMax = 64

// removal is an element of the queue, which lists the records in the order in which they left the engine.
type removal struct {
	seq, after uint64 // see Record
	time       int64
	linked     uint64 // the bytes of a linked record when it was added; 0 for a record in the key index
}

// batch is a run of consecutive removals in the queue, stored as one auxiliary record.
type batch struct {
	first    uint64 // queue position of the first removal
	removals []removal
}

func (b *batch) end() uint64 { return b.first + uint64(len(b.removals)) }

// key returns the batch's storage key: the bucket's revision at its last removal, followed by that removal's queue
// position. Both only grow, so a batch can be looked up by either.
func (b *batch) key() string { return batchKey(b.removals[len(b.removals)-1].after, b.end()-1) }

func batchKey(after, position uint64) string {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], after)
	binary.BigEndian.PutUint64(b[8:], position)
	return auxBatch + string(b[:])
}

// encode appends the batch's removals to out. For each, it writes these values as varints: after, after-seq, time and
// linked. The fields after and time are stored as differences from the previous removal.
func (b *batch) encode(out []byte) []byte {
	var previous removal
	for _, r := range b.removals {
		out = binary.AppendUvarint(binary.AppendUvarint(out, r.after-previous.after), r.after-r.seq)
		out = binary.AppendUvarint(binary.AppendVarint(out, r.time-previous.time), r.linked)
		previous = r
	}
	return out
}

// loadBatch reads into b the first batch whose key is at or after (after, position); see batch.key. It reports whether
// there is such a batch.
func (a *Archive) loadBatch(b *batch, after, position uint64) bool {
	b.removals = b.removals[:0]
	a.r.AuxFrom(auxBatch, batchKey(after, position), func(key string, value []byte) bool {
		a.decodeBatch(b, key, value)
		return false
	})
	return len(b.removals) > 0
}

// decodeBatch fills the empty batch b from its record, and reports whether the record is valid.
func (a *Archive) decodeBatch(b *batch, key string, value []byte) bool {
	d := fields.Reader{B: value}
	for r := (removal{}); len(d.B) > 0 && !d.Bad; b.removals = append(b.removals, r) {
		r.after += d.Uvarint()
		r.seq = r.after - d.Uvarint()
		r.time += d.Varint()
		r.linked = d.Uvarint()
	}
	b.first = numberOf(key) + 1 - uint64(len(b.removals))
	if d.Bad {
		a.fail(fmt.Errorf("%w: batch %d", errArchive, numberOf(key)))
		b.removals = nil
	}
	return len(b.removals) > 0
}

// aheadMax is the number of batches that trimming reads with one search of the engine.
const aheadMax = 16

// readAhead loads the batch at the head of the queue and some of its successors.
func (w *Writer) readAhead() {
	w.ahead = make([]batch, 0, aheadMax)
	w.r.AuxFrom(auxBatch, batchKey(w.headAfter, w.head), func(key string, value []byte) bool {
		b := &w.scratch
		b.removals = b.removals[:0]
		if !w.decodeBatch(b, key, value) {
			return false
		}
		w.ahead = append(w.ahead, batch{b.first, slices.Clone(b.removals)})
		return len(w.ahead) < aheadMax
	})
}

// displacedBy returns the revision of the linked record that revision seq replaced, or 0 if there is none.
func (a *Archive) displacedBy(seq uint64) uint64 {
	if !a.Linked || seq == 0 || seq < a.headAfter {
		return 0
	}
	b := &a.scratch
	if !a.loadBatch(b, seq, 0) {
		b = &a.unsaved
	}
	// Only the first removal at revision seq can be the record that seq replaced, because the replacement precedes any
	// other removal.
	i := sort.Search(len(b.removals), func(i int) bool { return b.removals[i].after >= seq })
	if i == len(b.removals) || b.removals[i].after != seq || b.removals[i].linked == 0 || b.first+uint64(i) < a.head {
		return 0
	}
	return b.removals[i].seq
}

// enqueue appends a removal to the queue.
func (w *Writer) enqueue(r removal) {
	if w.head == w.tail {
		w.headTime = r.time
	}
	w.tail++
	if !w.Linked {
		w.buf = binary.AppendUvarint(w.buf[:0], r.seq)
		w.tx.SetAux(numbered(auxQueue, w.tail-1), w.buf)
		return
	}
	if len(w.unsaved.removals) == 0 {
		w.unsaved.first = w.tail - 1
	}
	w.unsaved.removals = append(w.unsaved.removals, r)
	if len(w.unsaved.removals) == batchMax {
		w.saveBatch()
	}
}

func (w *Writer) saveBatch() {
	if b := &w.unsaved; len(b.removals) > 0 {
		w.buf = b.encode(w.buf[:0])
		w.tx.SetAux(b.key(), w.buf)
		b.removals = b.removals[:0]
	}
}

// batched reports whether the head of the queue is in a batch.
func (w *Writer) batched() bool { return w.Linked && w.head >= w.batchedFrom }

// peek returns the head of the queue, which must be saved and not empty.
func (w *Writer) peek() (removal, bool) {
	if !w.batched() {
		b, _ := w.tx.Aux(numbered(auxQueue, w.head))
		seq, _ := binary.Uvarint(b) // If it is missing, this is 0, which has no record.
		rec, ok := w.record(seq)
		return removal{seq: seq, after: rec.After, time: rec.Removed}, ok
	}
	if len(w.ahead) == 0 {
		w.readAhead()
	}
	if len(w.ahead) == 0 || w.head < w.ahead[0].first {
		w.fail(fmt.Errorf("%w: position %d", errArchive, w.head))
		return removal{}, false
	}
	b := &w.ahead[0]
	return b.removals[w.head-b.first], true
}

// dequeue removes the head of the queue, which peek has returned.
func (w *Writer) dequeue(r removal) {
	if !w.batched() {
		w.tx.DeleteAux(numbered(auxQueue, w.head))
	} else {
		w.headAfter = r.after
		if w.head+1 == w.ahead[0].end() {
			w.tx.DeleteAux(w.ahead[0].key())
			w.ahead = w.ahead[1:]
		}
	}
	w.head++
}
