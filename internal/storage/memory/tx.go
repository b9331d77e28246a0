package memory

import (
	"bytes"
	"slices"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// tx is a change under construction: a clone of the index or the index itself, with the view's chunks and
// perhaps more.
type tx struct {
	view // what the change sees

	e       *Engine
	sole    bool // made in place
	head    head
	uses    []use
	written int64
	grown   int64 // bytes of the chunks that the change has added
	done    bool
}

// use is a number of bytes of a chunk that became live or, negative, dead; 0 for a chunk that may be
// dropped.
type use struct {
	chunk uint32
	n     int64
}

var (
	_ storage.Tx         = (*tx)(nil)
	_ storage.Overwriter = (*tx)(nil)
	_ storage.Exchanger  = (*tx)(nil)
	_ storage.Prefetcher = (*tx)(nil)
)

// commitBytes is what a commit counts for in Dirty though it may change nothing: the position, which
// lets go of a part of the Raft log.
const commitBytes = 16

// Begin implements storage.Engine.
func (e *Engine) Begin() storage.Tx { return e.begin() }

func (e *Engine) begin() *tx {
	e.change.Lock()
	return e.newTx(e.View(), false)
}

// BeginInPlace implements storage.InPlacer.
func (e *Engine) BeginInPlace() storage.Tx {
	e.change.Lock()
	return e.newTx(e.Claim())
}

func (e *Engine) newTx(v *view, sole bool) *tx {
	return &tx{
		sole: sole,
		view: view{Index: v.Edit(sole), chunks: v.chunks},
		e:    e,
		head: e.head,
	}
}

// Append implements storage.Tx.
func (t *tx) Append(m storage.Message) error { return t.append(&m, t.Index.Append) }

// Overwrite implements storage.Overwriter.
func (t *tx) Overwrite(m storage.Message) error {
	_, err := t.overwrite(&m)
	return err
}

// Exchange implements storage.Exchanger.
func (t *tx) Exchange(m storage.Message) (storage.Message, error) {
	old, err := t.overwrite(&m)
	if err != nil {
		return storage.Message{}, err
	}
	old.Subject = m.Subject
	return t.message(&old), nil
}

// ExpectLoads implements storage.Exchanger. All messages are in memory anyway.
func (t *tx) ExpectLoads() {}

func (t *tx) overwrite(m *storage.Message) (old index.Entry, err error) {
	err = t.append(m, func(en index.Entry) (err error) {
		if old, err = t.Index.Overwrite(en); err == nil {
			t.uses = append(t.uses, use{old.Loc.Block, -int64(old.Loc.Len)})
		}
		return err
	})
	return old, err
}

// append puts a record at the end of the log, if enter takes it into the index.
func (t *tx) append(m *storage.Message, enter func(index.Entry) error) error {
	loc := t.room(recordBytes(m))
	err := enter(index.Entry{
		Seq:     m.Seq,
		Time:    m.Time,
		Expires: m.Expires,
		Size:    m.Size(),
		Loc:     loc,
		Subject: m.Subject,
	})
	if err != nil {
		return err
	}
	appendRecord(t.chunk(loc.Block).buf[loc.Offset:loc.Offset], m)
	t.take(loc)
	t.written += int64(loc.Len)
	return nil
}

// room finds n free bytes at the end of the log; take makes them used.
func (t *tx) room(n int) index.Loc {
	h := &t.head
	if h.open == nil || int(h.fill)+n > len(h.open.buf) {
		t.closeChunk()
		size := max(n, min(chunkBytesMin<<min(len(t.chunks), 16), t.chunkBytes()))
		h.number++
		h.open, h.fill = &chunk{number: h.number, buf: make([]byte, size)}, 0
		h.capacity += int64(size)
		t.grown += int64(size)
		t.e.gauge.allocated.Add(int64(size))
		t.chunks = append(slices.Clip(t.chunks), h.open) // Published views share the old slice.
	}
	return index.Loc{Block: h.number, Offset: h.fill, Len: uint32(n)}
}

// closeChunk makes the next record start a new chunk.
func (t *tx) closeChunk() {
	if c := t.head.open; c != nil {
		t.head.open, c.filled = nil, t.head.fill
		t.uses = append(t.uses, use{c.number, 0}) // It is dropped if it is empty.
	}
}

func (t *tx) take(loc index.Loc) {
	t.head.fill += loc.Len
	t.head.filled += int64(loc.Len)
	t.uses = append(t.uses, use{loc.Block, int64(loc.Len)})
}

// Remove implements storage.Tx.
func (t *tx) Remove(seq uint64) (bool, error) {
	en, ok := t.Index.Remove(seq)
	if ok {
		t.uses = append(t.uses, use{en.Loc.Block, -int64(en.Loc.Len)})
	}
	return ok, nil
}

// Erase implements storage.Tx. There is no disk to overwrite.
func (t *tx) Erase(seq uint64) (bool, error) { return t.Remove(seq) }

// SkipTo implements storage.Tx.
func (t *tx) SkipTo(seq uint64) error { return t.Index.SkipTo(seq) }

// SetAux implements storage.Tx.
func (t *tx) SetAux(key string, value []byte) {
	t.Index.SetAux(key, value)
	t.written += int64(len(key) + len(value))
}

// DeleteAux implements storage.Tx.
func (t *tx) DeleteAux(key string) { t.Index.DeleteAux(key) }

// Commit implements storage.Tx.
func (t *tx) Commit(at storage.Applied) error {
	e := t.e
	if err := e.Err(); err != nil {
		t.Discard()
		return err
	}
	t.settle()
	t.offsetGrowth()
	at.Conf = bytes.Clone(at.Conf)
	t.SetApplied(at)
	t.publish()
	e.dirty.Add(commitBytes + t.written)
	t.end()
	return nil
}

func (t *tx) publish() {
	t.e.head = t.head
	t.e.gauge.publish(&t.head)
	t.Freeze()
	v := t.view
	t.e.Release(&v)
}

// Discard implements storage.Tx. After Commit it does nothing.
func (t *tx) Discard() {
	if t.done {
		return
	}
	if t.sole {
		v := t.view
		t.e.Abandon(&v)
	}
	t.end()
}

func (t *tx) end() {
	t.done = true
	t.e.change.Unlock()
}
