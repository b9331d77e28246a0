package lsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"github.com/cleatkv/cleat/internal/storage"
)

// auxWrites holds a change's writes to auxiliary records until the change reads one of them or commits. Most are never
// read, so they need not be in the index of the batch. They also reach the memtable faster in key order.
type auxWrites struct {
	buf    []byte
	writes []auxWrite
}

// auxWrite has its key in buf[key:value] and its value in buf[value:end].
type auxWrite struct {
	key, value, end int
	deleted         bool
}

var auxWritesPool = sync.Pool{New: func() any { return new(auxWrites) }}

const (
	// auxWritesMax bounds the writes that a read has to check. Beyond it they move to the indexed batch.
	auxWritesMax = 256
	// auxPooledBytesMax bounds the buffer that is kept for another change.
	auxPooledBytesMax = 256 << 10
	// batchRecordBytesMax bounds what a batch adds to a record: its kind, two lengths and the prefix of its key.
	batchRecordBytesMax = 1 + 2*binary.MaxVarintLen32 + 9
)

func (a *auxWrites) key(w auxWrite) []byte { return a.buf[w.key:w.value] }

// touches reports whether any write has a key with the prefix.
func (a *auxWrites) touches(prefix []byte) bool {
	return slices.ContainsFunc(a.writes, func(w auxWrite) bool { return bytes.HasPrefix(a.key(w), prefix) })
}

// moveTo appends the writes to a batch in key order. Writes to the same key keep their order.
func (a *auxWrites) moveTo(b *pebble.Batch) (err error) {
	slices.SortFunc(a.writes, func(x, y auxWrite) int {
		return cmp.Or(bytes.Compare(a.key(x), a.key(y)), x.key-y.key)
	})
	for _, w := range a.writes {
		if w.deleted {
			err = cmp.Or(err, b.Delete(a.key(w), nil))
		} else {
			err = cmp.Or(err, b.Set(a.key(w), a.buf[w.value:w.end], nil))
		}
	}
	a.buf, a.writes = a.buf[:0], a.writes[:0]
	return err
}

// release discards the writes. a must not be used afterwards.
func (a *auxWrites) release() {
	if a != nil && cap(a.buf) <= auxPooledBytesMax {
		a.buf, a.writes = a.buf[:0], a.writes[:0]
		auxWritesPool.Put(a)
	}
}

// SetAux stores an auxiliary record.
func (t *writing) SetAux(key string, value []byte) {
	bulk := strings.HasPrefix(key, storage.AuxBulk)
	deferred := bulk && t.deferAux(key, value)
	if !deferred {
		t.writeAux(key, value, false)
	}
	if bulk {
		t.bulk += int64(len(key) + len(value))
	}
}

// DeleteAux removes an auxiliary record.
func (t *writing) DeleteAux(key string) { t.writeAux(key, nil, true) }

func (t *writing) writeAux(key string, value []byte, deleted bool) {
	if t.aux == nil {
		t.aux = auxWritesPool.Get().(*auxWrites)
	}
	delete(t.deferred, key)
	a := t.aux
	w := auxWrite{key: len(a.buf), deleted: deleted}
	a.buf = append(append(binary.BigEndian.AppendUint64(a.buf, uint64(t.keyed)), kindAux), key...)
	w.value = len(a.buf)
	a.buf = append(a.buf, value...)
	w.end = len(a.buf)
	a.writes = append(a.writes, w)
}

// showAux makes the change's writes to the auxiliary records with a prefix visible to its reads.
func (t *writing) showAux(prefix string) {
	if a := t.aux; a != nil && (len(a.writes) > auxWritesMax || a.touches(t.text(kindAux, prefix))) {
		t.fail(a.moveTo(t.batch))
	}
}

// size returns about how many bytes the change has written.
func (t *writing) size() int {
	if t.aux == nil {
		return t.batch.Len()
	}
	return t.batch.Len() + len(t.aux.buf) + t.deferredBytes()
}

// applyWithAux applies the batch and then the pending auxiliary writes, atomically.
func (t *writing) applyWithAux() error {
	b := t.db.NewBatch()
	defer b.Close()
	if size := t.size(); size > auxPooledBytesMax {
		size += batchRecordBytesMax * (len(t.aux.writes) + len(t.deferred))
		if err := b.SetRepr(make([]byte, batchrepr.HeaderLen, size)); err != nil {
			return t.db.explain(err)
		}
	}
	if err := cmp.Or(b.Apply(t.batch, nil), t.aux.moveTo(b), t.moveDeferred(b)); err != nil {
		return t.db.explain(err)
	}
	if err := t.db.apply(b); err != nil {
		return err
	}
	if t.bulk >= largeCopyBytes {
		t.db.limit.add(t.db.cache, t.bulk)
	}
	if t.bulk > 0 {
		t.db.bulk.wrote(t.keyed, t.bulk)
	}
	return nil
}
