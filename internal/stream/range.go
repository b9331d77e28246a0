package stream

import (
	"cmp"
	"errors"
	"slices"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// KeyRange selects the subjects that match Filters and sort after After.
type KeyRange struct {
	Filters     []string
	After       string
	Values      bool // if false, messages may have only their subject, sequence and time
	Expected    int  // an estimate of the keys that the caller will read; it only sizes the read-ahead
	ExaminedMax int  // bounds the work, including the deleted keys that are skipped
}

// Range calls take with the newest message of each key that has a value, in byte order, until take returns false. All
// keys are read from one consistent view. Range returns that view's last sequence, and the subject after which to
// continue, or "" at the end. take must accept the first message. Any goroutine may call Range.
func (s *Stream) Range(q KeyRange, take func(*storage.Message) bool) (last uint64, next string, err error) {
	expired := s.ExpiryBacklog()
	held := s.Freeze()
	defer held.Release()
	if h, ok := held.(storage.HeaderReader); ok && !q.Values {
		h.HeadersOnly()
	}
	done, examined := q.After, 0
	err = eachNewest(held, q, func(m *storage.Message) bool {
		if examined == q.ExaminedMax || !header.IsMarker(m.Header) && (expired == nil || !expired(m)) && !take(m) {
			next = done
			return false
		}
		done = m.Subject
		examined++
		return true
	})
	last, _ = held.Last()
	return last, next, errors.Join(err, s.Err(), held.Err())
}

// Bounds of a range's read-ahead.
const (
	rangeBatchMin   = 16
	rangeBatchMax   = 1024
	rangeBatchBytes = 1 << 20
)

// eachNewest calls fn with the newest message of each subject of a range, in byte order, until fn returns false.
func eachNewest(r storage.Frozen, q KeyRange, fn func(*storage.Message) bool) error {
	b := rangeBatch{r: r, expected: q.Expected, extra: rangeBatchMin}
	b.loader, _ = r.(storage.BatchLoader)
	b.reset()
	more := true
	add := func(subject string, seq uint64, plainTime int64) bool {
		if b.add(subject, seq, plainTime) {
			more = b.deliver(fn)
			b.reset()
		}
		return more
	}
	if l, ok := r.(storage.KeyLister); ok && !q.Values && len(q.Filters) == 1 {
		l.ListKeys(q.Filters[0], q.After, add)
	} else {
		r.Subjects(q.Filters, q.After, func(subject string, s storage.SubjectState) bool { return add(subject, s.Last, 0) })
	}
	if more {
		b.deliver(fn)
	}
	return b.err
}

// rangeBatch loads the messages of consecutive keys. It reads them in sequence order, which is faster, and delivers
// them in key order.
type rangeBatch struct {
	r      storage.Reader
	loader storage.BatchLoader // nil: each batch has one key
	err    error

	expected int // keys that the caller is expected to look at after this batch
	extra    int // size of the next batch beyond the expected keys

	size int
	msgs []storage.Message // in key order; a message without a subject is not loaded yet
}

// reset starts the next batch.
func (b *rangeBatch) reset() {
	switch {
	case b.loader == nil:
		b.size = 1
	case b.expected > 0:
		b.size = min(b.expected, rangeBatchMax)
		b.expected -= b.size
	default: // The caller is skipping an unknown number of delete markers.
		b.size, b.extra = b.extra, min(2*b.extra, rangeBatchMax)
	}
	b.msgs = slices.Grow(b.msgs[:0], b.size)
}

// add adds a key to the batch, and reports whether the batch is full. Its arguments come from
// storage.KeyLister.ListKeys.
func (b *rangeBatch) add(subject string, seq uint64, plainTime int64) (full bool) {
	m := storage.Message{Seq: seq}
	if plainTime != 0 {
		m.Subject, m.Time = subject, plainTime
	}
	b.msgs = append(b.msgs, m)
	return len(b.msgs) == b.size
}

// deliver calls fn for the messages of the batch. It returns false after an error or if fn does.
func (b *rangeBatch) deliver(fn func(*storage.Message) bool) bool {
	b.err = b.readAhead()
	if b.err != nil {
		return false
	}
	for i := range b.msgs {
		m := &b.msgs[i]
		if m.Subject == "" {
			*m, b.err = b.r.Load(m.Seq)
			if b.err != nil {
				return false
			}
		}
		if !fn(m) {
			return false
		}
		*m = storage.Message{} // A batch of large values must not stay in memory.
	}
	return true
}

// readAhead loads the batch's messages that are not loaded yet. It stops after rangeBatchBytes, because only a few
// large values fit into one page of results.
func (b *rangeBatch) readAhead() error {
	if len(b.msgs) < 2 {
		return nil
	}
	var missing []*storage.Message
	for i := range b.msgs {
		if b.msgs[i].Subject == "" {
			missing = append(missing, &b.msgs[i])
		}
	}
	slices.SortFunc(missing, func(x, y *storage.Message) int { return cmp.Compare(x.Seq, y.Seq) })
	seqs := make([]uint64, len(missing))
	for i, m := range missing {
		seqs[i] = m.Seq
	}
	bytes := 0
	return b.loader.LoadBatch(seqs, func(m *storage.Message) bool {
		for missing[0].Seq < m.Seq { // deliver reports the skipped message.
			missing = missing[1:]
		}
		*missing[0] = *m
		bytes += len(m.Header) + len(m.Data)
		return bytes < rangeBatchBytes
	})
}
