package lsm

import (
	"bytes"
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/search"
)

var (
	_ storage.BatchLoader  = (*Engine)(nil)
	_ storage.KeyLister    = (*Engine)(nil)
	_ storage.HeaderReader = (*frozen)(nil)
)

// LoadBatch implements storage.BatchLoader. Load opens a table and searches its index for every message. One iterator
// that seeks forward keeps the table open.
func (e *Engine) LoadBatch(seqs []uint64, fn func(m *storage.Message) bool) error {
	if e.closed.Load() {
		return errClosed
	}
	g, v := e.read()
	var m storage.Message
	prefix := v.kind(kindMessage)
	for _, seq := range seqs {
		value := v.find(binary.BigEndian.AppendUint64(prefix, seq))
		if v.err != nil || value != nil && (!v.copyMessage(&m, seq, value) || !fn(&m)) {
			break
		}
	}
	return e.end(g, v)
}

// ListKeys implements storage.KeyLister.
func (e *Engine) ListKeys(filter, after string, fn func(subject string, seq uint64, plainTime int64) bool) {
	g, v := e.read()
	defer e.end(g, v)
	c := &keyCursor{subjectCursor: subjectCursor{v: v, it: v.over(kindSubject)}}
	for w := search.Walk([]string{filter}, after, func() search.SubjectCursor { return c }); w.Next(); {
		if v.err != nil || !fn(w.Key(), c.visited.Last, c.visited.plainTime) {
			return
		}
	}
}

// keyCursor keeps the record that a search.Walker read last, because the walker has already moved the cursor past a
// subject when it returns that subject.
type keyCursor struct {
	subjectCursor
	visited subjectRecord
}

func (c *keyCursor) State() storage.SubjectState {
	c.visited = c.record()
	return c.visited.SubjectState
}

// HeadersOnly implements storage.HeaderReader. The data is stored with the header, so omitting it saves only a copy.
func (f *frozen) HeadersOnly() { f.headersOnly = true }

// copyMessage decodes a value that belongs to an iterator into m, which stays valid after the iterator moves. It
// returns false if the value is corrupt.
func (v *view) copyMessage(m *storage.Message, seq uint64, value []byte) (ok bool) {
	if !v.headersOnly {
		value = bytes.Clone(value)
	}
	if *m, ok = decodeMessage(seq, value); !ok {
		v.damaged(v.seq(kindMessage, seq), "a message")
	} else if v.headersOnly {
		m.Header, m.Data, m.Omitted = bytes.Clone(m.Header), nil, len(m.Data)
	}
	return ok
}
