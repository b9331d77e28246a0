package consumer

import (
	"time"

	"github.com/tidwall/btree"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// An unacknowledged message that the consumer's filters no longer match is withheld. It must not be redelivered, because
// the filters are all that the user who updated the consumer was authorized to read. It does not count as outstanding
// and does not hold back the ack floor, so it cannot stall the consumer.
//
// Its record is kept, because dropping it would strand the message in a work queue: a late ack must still remove the
// message, and a filter that matches again must redeliver it.
//
// Withholding is not journaled. The replicated state still lists the message as outstanding, and every server that
// starts the consumer derives the withheld set from that state and the filters.

// withheldCheckEvery is the minimum interval between two searches for withheld messages that have left the stream. The
// stream reports only the removals that match a consumer's filters.
const withheldCheckEvery = time.Minute

// withheld holds the withheld messages of one consumer. A nil *withheld is empty.
type withheld struct {
	messages btree.Map[uint64, unacked]
	checkAt  int64 // Unix nanoseconds; see withheldCheckEvery
}

func (w *withheld) len() int {
	if w == nil {
		return 0
	}
	return w.messages.Len()
}

func (w *withheld) contains(seq uint64) (ok bool) {
	if w != nil {
		_, ok = w.messages.Get(seq)
	}
	return ok
}

func (w *withheld) delete(seq uint64) {
	if w != nil {
		w.messages.Delete(seq)
	}
}

// through lists the withheld sequences up to last.
func (w *withheld) through(last uint64) (seqs []uint64) {
	if w != nil {
		w.messages.Scan(func(seq uint64, _ unacked) bool {
			if seq <= last {
				seqs = append(seqs, seq)
			}
			return seq < last
		})
	}
	return seqs
}

// review checks the tracked messages against the stream and the filters, when a consumer starts or its filters change.
// It forgets the messages that are gone, and withholds the outstanding ones that do not match or cannot be read.
func (a *Acks) review(r storage.Reader, filters []string) {
	set := subject.NewSet(filters)
	for _, seq := range a.trackedThrough(never) {
		subj, stored := subjectAt(r, seq)
		switch {
		case !stored && r.Err() == nil:
			a.Forget(seq)
		case len(filters) > 0 && !(stored && set.Match(subj)):
			a.withhold(seq)
		}
	}
}

func subjectAt(r storage.Reader, seq uint64) (subj string, stored bool) {
	at, subj, ok := r.NextSeq(nil, seq)
	return subj, ok && at == seq
}

func (a *Acks) withhold(seq uint64) {
	u, ok := a.pending.Get(seq)
	if !ok {
		return
	}
	if a.withheld == nil {
		a.withheld = new(withheld)
	}
	a.settle(seq)
	a.withheld.messages.Set(seq, u)
	a.raiseFloor()
}

// reinstate makes all withheld messages outstanding again, and lowers the ack floor to below them. The caller must call
// review before the next delivery.
func (a *Acks) reinstate() {
	if a.withheld == nil {
		return
	}
	a.withheld.messages.Scan(func(seq uint64, u unacked) bool {
		a.restore(seq, u)
		a.floor.Consumer, a.floor.Stream = min(a.floor.Consumer, u.consumer-1), min(a.floor.Stream, seq-1)
		return true
	})
	a.withheld, a.swept = nil, 0
}

// pruneWithheld forgets the withheld messages that have left the stream, so that they stop counting against the quota.
func (a *Acks) pruneWithheld(r storage.Reader, now int64) {
	if a.withheld == nil || now < a.withheld.checkAt {
		return
	}
	a.withheld.checkAt = now + int64(withheldCheckEvery)
	for _, seq := range a.withheld.through(never) {
		if _, stored := subjectAt(r, seq); !stored && r.Err() == nil {
			a.Forget(seq)
		}
	}
	if a.withheld.len() == 0 {
		a.withheld = nil
	}
}
