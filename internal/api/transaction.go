package api

import (
	"strconv"

	"github.com/cleatkv/cleat/internal/header"
)

// TransactionWritesMax is the number of revisions that a transaction can have.
const TransactionWritesMax = 1000

// Transaction is the transaction that wrote the revision of a past state. Readers saw the states at From-1 and To, but
// none between them.
type Transaction struct {
	From uint64 `json:"from"`
	To   uint64 `json:"to"`

	// For a revision before To: whether the transaction writes selected keys up to that revision, and after it.
	Applied bool `json:"applied,omitempty"`
	Pending bool `json:"pending,omitempty"`
}

// Split reports whether the state has only a part of the transaction's writes to the selected keys. t may be nil.
func (t *Transaction) Split() bool { return t != nil && t.Applied && t.Pending }

// First returns the first revision of the transaction that wrote a revision. t is nil for a single write.
func (t *Transaction) First(revision uint64) uint64 {
	if t == nil {
		return revision
	}
	return t.From
}

// Boundary returns a revision outside the transaction at which the selected keys are as at the given one. t must not be
// split, and may be nil.
func (t *Transaction) Boundary(revision uint64) uint64 {
	switch {
	case t == nil:
		return revision
	case t.Pending:
		return t.From - 1
	}
	return t.To
}

// BatchRange returns the transaction of a revision from the values of its batch headers, or the zero value. To is set
// only if the revision commits it.
func BatchRange(revision uint64, id, sequence, commit string) (r RevisionRange) {
	if id == "" {
		return r
	}
	n, err := strconv.ParseUint(sequence, 10, 64)
	if err != nil || n == 0 || n > revision {
		return r
	}
	r.From = revision - n + 1
	if commit != "" {
		r.To = revision
	}
	return r
}

// BatchRangeOf is BatchRange for a header block.
func BatchRangeOf(revision uint64, block []byte) RevisionRange {
	get := func(name string) string { return string(header.Get(block, name)) }
	return BatchRange(revision, get(header.BatchID), get(header.BatchSequence), get(header.BatchCommit))
}

// Write is what FindTransaction needs to know about a revision. The zero value stands for one that is not stored.
type Write struct {
	Batch    RevisionRange // see BatchRange
	Time     int64
	Selected bool
}

// FindTransaction returns the transaction that wrote a revision, or nil.
//
// A member has no batch headers if it was purged or sent in parts. Any later member reveals it. At the end of a
// transaction, its time does, because members are stored one nanosecond apart. Times alone would not do, because
// unrelated writes in one log entry are just as close.
func FindTransaction(revision uint64, load func(revision uint64) Write) *Transaction {
	// Start at the nearest batch headers, which may show that a transaction is still open.
	start, w := revision, load(revision)
	for w.Batch.From == 0 && start > 1 && revision-start < TransactionWritesMax {
		earlier := load(start - 1)
		if earlier.Time+1 != w.Time {
			break
		}
		start, w = start-1, earlier
	}
	t := Transaction{From: w.Batch.From, To: start}
	open := w.Batch.From != 0 && w.Batch.To == 0
	for seq := start + 1; w.Batch.To < revision && seq-start < 2*TransactionWritesMax; seq++ {
		previous := w
		w = load(seq)
		adjacent := w.Time == previous.Time+1
		if w.Batch.From > revision || w.Batch.From == 0 && !adjacent && w.Time != 0 && previous.Time != 0 {
			break
		}
		switch {
		case w.Batch.From != 0:
			t.From, t.To, open = w.Batch.From, seq, w.Batch.To == 0
		case open && adjacent && seq == t.To+1:
			t.To = seq
		}
	}
	if t.From == 0 || t.To < revision {
		return nil
	}
	if revision < t.To {
		t.Applied, t.Pending = anySelected(t.From, revision, load), anySelected(revision+1, t.To, load)
	}
	return &t
}

// anySelected limits its work, because a restored or mirrored message may have any headers.
func anySelected(from, to uint64, load func(uint64) Write) bool {
	for seq := to; seq >= from && to-seq < TransactionWritesMax; seq-- {
		if load(seq).Selected {
			return true
		}
	}
	return false
}
