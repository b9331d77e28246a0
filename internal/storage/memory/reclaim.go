package memory

import "github.com/cleatkv/cleat/internal/storage/index"

// One live record keeps its whole chunk in memory, so the records of a sparse chunk are moved to the end of the log.
// Compact does that in the background. Writes can outrun it, so a commit that adds chunks does it too while the chunks
// take more than capacityPerStored times the stored bytes plus capacitySlack. Near the memory limit, both do it
// sooner; see pressure.go.
const (
	capacityPerStored = 4 // under uniform overwrites, 2% of a chunk's records outlive that
	capacitySlack     = 4 * chunkBytesSmall

	// emptiedPerGrown is how many bytes of sparse chunks a commit may empty for each byte that it has added. At least
	// half of them are freed, so the capacity falls.
	emptiedPerGrown = 4

	compactBytes = 16 << 20 // of chunks that one call of Compact empties
)

// settle applies the change's uses to the engine, and drops the chunks that have become empty. The change can no
// longer be discarded.
func (t *tx) settle() {
	live, emptied := t.e.live, false
	for _, u := range t.uses {
		live[u.chunk] += u.n
		t.head.live += u.n
	}
	if c := t.head.open; c != nil && len(c.buf) > chunkBytesSmall && live[c.number] == 0 {
		t.closeChunk()
	}
	unused := func(number uint32) bool { return live[number] == 0 && (t.head.open == nil || number != t.head.number) }
	for _, u := range t.uses {
		emptied = emptied || u.n <= 0 && unused(u.chunk)
	}
	t.uses = t.uses[:0]
	if !emptied {
		return
	}
	kept := make([]*chunk, 0, len(t.chunks))
	for _, c := range t.chunks {
		if unused(c.number) {
			delete(live, c.number)
			t.head.capacity -= int64(len(c.buf))
			t.head.filled -= int64(c.filled)
		} else {
			kept = append(kept, c)
		}
	}
	t.chunks = kept
}

// offsetGrowth empties sparse chunks while the engine holds too much, in proportion to what the change has added.
func (t *tx) offsetGrowth() {
	budget := emptiedPerGrown * t.grown
	tight := budget > 0 && t.e.gauge.tight()
	if tight {
		budget = emptiedPerGrownTight * t.grown
	}
	for budget > 0 && (tight && t.head.wasteful() || t.head.capacity > capacityPerStored*int64(t.State().Bytes)+capacitySlack) {
		c := t.e.nextSparse(&t.view, &t.head, tight)
		if c == nil {
			return
		}
		budget -= int64(len(c.buf))
		t.empty(c)
	}
}

// wasteful reports whether the chunks hold more garbage than is allowed under pressure.
func (h *head) wasteful() bool { return h.filled-h.live > h.live/tightShare+capacitySlack }

// nextSparse returns a chunk that is less than half live, or nil. Under pressure, a smaller dead part suffices. It takes the
// chunks in turn, so that repeated calls do not examine the same full ones. The open chunk qualifies only if the engine
// has shrunk far below its size. e.change is held.
func (e *Engine) nextSparse(v *view, h *head, tight bool) *chunk {
	from, early := v.position(h.searched+1), tight && h.wasteful()
	for i := range v.chunks {
		c := v.chunks[(from+i)%len(v.chunks)]
		if int(e.live[c.number]) < len(c.buf)/2 && (c != h.open || len(c.buf) > 2*v.chunkBytes()) {
			return c
		}
		if early && c != h.open && int64(c.filled)-e.live[c.number] >= int64(c.filled)/tightShare+1 {
			return c
		}
	}
	return nil
}

// empty moves the live records of a chunk to the end of the log, and drops the chunk. The change must be settled.
func (t *tx) empty(c *chunk) {
	t.head.searched = c.number
	if c == t.head.open {
		t.closeChunk()
	}
	left := t.e.live[c.number]
	t.uses = append(t.uses, use{c.number, -left})
	for at := uint32(0); left > 0; {
		r, n := nextRecord(c.buf[at:])
		from := index.Loc{Block: c.number, Offset: at, Len: uint32(n)}
		at += from.Len
		if !t.IsAt(r.seq, from) {
			continue
		}
		to := t.room(n)
		copy(t.head.open.bytes(to), c.bytes(from))
		t.take(to)
		t.Move(r.seq, from, to)
		left -= int64(n)
	}
	t.settle()
}

// Reclaimable implements storage.Engine.
func (e *Engine) Reclaimable() int64 { return 0 }

// Compact implements storage.Engine. It empties sparse chunks, each in a change of its own.
func (e *Engine) Compact() (more bool, err error) {
	for budget := compactBytes; budget > 0; {
		if err := e.Err(); err != nil {
			return false, err
		}
		n := e.compactOne()
		if n == 0 {
			return false, nil
		}
		budget -= n
	}
	return true, nil
}

// compactOne empties a sparse chunk and returns its size, or 0 if there is none.
func (e *Engine) compactOne() int {
	e.change.Lock()
	defer e.change.Unlock()
	tight := e.gauge.tight()
	// Taking the view would make a busy stream copy every node that it changes next.
	c := e.nextSparse(e.Borrow(), &e.head, tight)
	e.Return()
	if c == nil {
		return 0
	}
	t := e.newTx(e.View(), false)
	t.empty(c)
	t.publish()
	return len(c.buf)
}
