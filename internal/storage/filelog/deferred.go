package filelog

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"strings"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// A put with a retention window copies the message that it overwrites to a record below storage.AuxBulk, and deletes the
// oldest such record. One at a time, that costs a random read and three searches of a tree. The engine therefore only
// notes both changes in a journal in memory, and the next checkpoint carries them out together; see settle.go.
//
//   - A record's last change in the journal overrides the index and the pages. Once a record has one, its later changes
//     go to the journal too, even if that is full.
//   - A checkpoint saves only a view whose journal is empty, so no file refers to a journal. After a crash, the Raft log
//     repeats the changes.
//   - A view has the blocks that its journal refers to. A checkpoint drops only those that had no live message in the
//     view that it saved, and Erase overwrites only messages that were never displaced.
const (
	deferredRecordBytesMax = 2 << 10 // for a larger message, the copy costs more than the read and the searches

	// changeBytesMin bounds a journal of deletions, so that sorting it takes only milliseconds.
	changeBytesMin = 96

	bulkKeyBytes = len(storage.AuxBulk) + 8
)

func bulkNumber(key string) (seq uint64, ok bool) {
	if len(key) != bulkKeyBytes || !strings.HasPrefix(key, storage.AuxBulk) {
		return 0, false
	}
	return binary.BigEndian.Uint64([]byte(key[len(storage.AuxBulk):])), true
}

func appendBulkKey(b []byte, seq uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, storage.AuxBulk...), seq)
}

// journalBytesMax bounds journal.bytes. Beyond it, commits carry out their own changes, which also slows down writers
// that outrun the checkpoints.
func (e *Engine) journalBytesMax() int64 {
	return e.tailShare.of(2*e.tuning.pendingBytesMax, allPendingBytes)
}

// defers reports whether the journal takes changes of further records.
func (t *tx) defers() bool {
	j := &t.journal
	return !t.e.pager.settling && max(j.bytes, int64(len(j.changes))*changeBytesMin) < t.e.journalBytesMax()
}

// Displace implements storage.Displacer.
func (t *tx) Displace(m storage.Message, note storage.CopyNote, encode storage.CopyEncoder) (old storage.Message, deferredSize uint64, err error) {
	en, err := t.exchange(&m)
	if err != nil {
		return old, 0, err
	}
	payload, known := t.e.payloadBytes(&en)
	if !known || en.Loc.Len > deferredRecordBytesMax || !t.defers() {
		old, err = t.load(&en)
		return old, 0, err
	}
	if t.journal.empty() {
		t.journal.changes = make([]change, 0, t.e.pager.lastChanges*9/8)
	}
	t.journal.encode = encode
	t.journal.add(change{kind: changeCopy, seq: en.Seq, at: en.Loc, after: note.After, removed: note.Removed, flags: note.Flags}, nil)
	t.written += int64(bulkKeyBytes) + int64(en.Loc.Len) // About what SetAux would count.
	return withoutData(&en, payload), en.Size, nil
}

// payloadBytes returns the length of a message's header and data, if its entry shows it; see bareData. A record with a
// header is three bytes shorter than a plain one of its Size without, or four, and so may be a compressed one.
func (e *Engine) payloadBytes(en *index.Entry) (n int, known bool) {
	n, bare := bareData(en)
	if bare || e.opts.Compress || en.Seq <= e.openedAt {
		return n, bare
	}
	beyondOne := func(v uint64) int { return (bits.Len64(v|1) - 1) / 7 } // bytes of a uvarint
	stored := int(en.Loc.Len) - recordBytesMin - beyondOne(en.Seq) - beyondOne(uint64(len(en.Subject))) - len(en.Subject)
	n -= 4
	return n, stored == n || stored == n+1
}

// deferSet adds a SetAux to the journal if the record is in it already, and reports whether it did.
func (t *tx) deferSet(key string, value []byte) bool {
	c := t.deferredChange(key)
	if c != nil {
		t.journal.add(change{kind: changeSet, seq: c.seq}, bytes.Clone(value))
	}
	return c != nil
}

// deferDelete adds a DeleteAux to the journal if the record is in it already, or if the transaction has deferred other
// changes. It reports whether it did.
//
// A value that is still in memory is dropped immediately. Otherwise retainsLittle would count it until the checkpoint, and
// a small window would spill to the disk. A value in a block does count until then.
func (t *tx) deferDelete(key string) bool {
	seq, ok := bulkNumber(key)
	j := &t.journal
	inUse := len(j.changes) > j.committed && t.defers()
	if !ok || !inUse && j.find(seq) == nil {
		return false
	}
	j.add(change{kind: changeDelete, seq: seq}, nil)
	t.deletePending(key)
	return true
}

// deferredChange returns the last change of a key in the journal, or nil.
func (v *view) deferredChange(key string) *change {
	if seq, ok := bulkNumber(key); ok {
		return v.journal.find(seq)
	}
	return nil
}

// deferredValue returns the value that a change, other than a deletion, gives to its record.
func (v *view) deferredValue(c *change) ([]byte, error) {
	if c.kind == changeSet {
		return v.journal.values[c.after], nil
	}
	rec := v.tail.find(c.at)
	value := make([]byte, 2*c.at.Len+16) // One allocation for the record and its copy.
	if rec == nil {
		rec, value = value[:c.at.Len], value[c.at.Len:]
		if err := v.block(c.at.Block).read(rec, int64(c.at.Offset)); err != nil {
			return nil, err
		}
	}
	return v.appendCopy(value[:0], c, rec)
}

// appendCopy appends the value of a changeCopy, given the record of its message.
func (v *view) appendCopy(out []byte, c *change, rec []byte) ([]byte, error) {
	if wrong := checkRecord(rec, c.at.Block, c.at.Offset); wrong != "" {
		return nil, v.block(c.at.Block).corrupt(int64(c.at.Offset), wrong)
	}
	m, ok := decodeRecordOf(rec, recordSubject(rec))
	if !ok || m.Seq != c.seq {
		return nil, v.block(c.at.Block).corrupt(int64(c.at.Offset), "the record belongs to another message")
	}
	return v.journal.encode(out, m, storage.CopyNote{After: c.after, Removed: c.removed, Flags: c.flags}), nil
}

// deferredCursor reads the records that have a prefix and a change in the journal, in key order.
type deferredCursor struct {
	v      *view
	prefix string
	c      *change // nil at the end
	key    [bulkKeyBytes]byte
}

// deferredFrom returns a cursor at the first key at or above from, which must be at or above prefix.
func (v *view) deferredFrom(prefix, from string) deferredCursor {
	d := deferredCursor{v: v, prefix: prefix}
	if v.journal.empty() || !strings.HasPrefix(prefix, storage.AuxBulk) && !strings.HasPrefix(storage.AuxBulk, prefix) {
		return d
	}
	var number [8]byte
	if suffix, ok := strings.CutPrefix(from, storage.AuxBulk); ok {
		copy(number[:], suffix)
	} else if from > storage.AuxBulk {
		return d
	}
	d.seek(binary.BigEndian.Uint64(number[:]))
	if d.c != nil && string(d.key[:]) < from {
		d.next()
	}
	return d
}

func (d *deferredCursor) seek(seq uint64) {
	d.c = d.v.journal.seek(seq)
	if d.c != nil && !bytes.HasPrefix(appendBulkKey(d.key[:0], d.c.seq), []byte(d.prefix)) {
		d.c = nil
	}
}

func (d *deferredCursor) next() {
	if d.c.seq == math.MaxUint64 {
		d.c = nil
		return
	}
	d.seek(d.c.seq + 1)
}

// passUpTo calls fn for the records below or at limit that were not deleted, until fn returns false. changed reports
// whether the journal has a change of limit itself.
func (d *deferredCursor) passUpTo(limit string, fn func(string, []byte) bool) (changed, more bool, err error) {
	for ; d.c != nil && string(d.key[:]) <= limit; d.next() {
		if d.c.kind != changeDelete {
			value, err := d.v.deferredValue(d.c)
			if err != nil || !fn(string(d.key[:]), value) {
				return false, false, err
			}
		}
		changed = string(d.key[:]) == limit
	}
	return changed, true, nil
}
