package mirror

import (
	"bytes"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// Limits on the messages that an assembler buffers while it waits for the mirror to catch up with its origin. A single
// transaction is buffered whole even if it exceeds them.
const (
	heldBytesMax = 8 << 20
	heldMsgsMax  = 20_000
	heldFor      = 10 * time.Second // after this, release up to the last complete transaction
	heldForMax   = 30 * time.Second // after this, release up to the last transaction boundary
)

// assembler groups the messages of a mirror's origin stream into units that the mirror applies atomically, so that
// readers never see a partial transaction.
//
// Normally a transaction is one unit. If the mirror lags, however, later writes may have overwritten some of the
// transaction's keys, and the origin no longer has those messages. The mirror sees this as a gap in the sequences. A
// transaction next to a gap is therefore buffered, with all later messages, until the mirror has caught up. By then the
// buffer includes every overwrite.
type assembler struct {
	emit func([]storage.Message) // must not keep the slice

	held     []storage.Message
	bytes    int
	since    time.Time // when the oldest held message arrived
	boundary int       // held[:boundary] does not end inside a transaction
	complete int       // held[:complete] ends with a transaction that has all of its members

	last   uint64 // newest sequence seen
	gap    bool   // a sequence was missing since the mirror was last current
	torn   bool   // the held messages are inconsistent until the mirror is current
	newest bool   // the origin had nothing after last, but last may not end its transaction

	open   transaction // the transaction of message last, unless that message committed it
	intact bool        // open has had all of its members so far
}

// transaction identifies an atomic batch. Clients may reuse batch ids, so the batch's position in the stream is part of
// the identity.
type transaction struct {
	id    string
	after uint64 // the sequence before the first member
}

// transactionOf returns the transaction that a message belongs to, or the zero value if there is none. commits reports
// whether the message commits that transaction.
func transactionOf(m *storage.Message) (t transaction, commits bool) {
	if !bytes.Contains(m.Header, []byte(header.BatchID)) {
		return t, false
	}
	id := header.Get(m.Header, header.BatchID)
	n, err := strconv.ParseUint(string(header.Get(m.Header, header.BatchSequence)), 10, 64)
	if len(id) == 0 || err != nil || n > m.Seq {
		return t, false
	}
	return transaction{string(id), m.Seq - n}, len(header.Get(m.Header, header.BatchCommit)) > 0
}

// reset drops the buffered messages and continues after the given sequence. It cannot know whether the earlier
// sequences had a gap, so it assumes one. As after any gap, transactions are then buffered until the mirror has caught
// up; see assembler.
func (a *assembler) reset(after uint64) { *a = assembler{emit: a.emit, last: after, gap: after > 0} }

// add buffers the origin's next message, m. wasCurrent is true if m reveals that the mirror had caught up just before
// m. That is the case if the previous message was the origin's newest and its transaction still looked open, but m does
// not continue that transaction.
func (a *assembler) add(m *storage.Message, now time.Time) (wasCurrent bool) {
	t, commits := transactionOf(m)
	member, follows := t != transaction{}, m.Seq == a.last+1
	if a.open != t && a.open != (transaction{}) {
		// The previous transaction ended without a commit header. Either it was committed with an end-of-batch ("eob")
		// message, which is not stored, or the origin has removed its last message.
		if wasCurrent = a.newest; wasCurrent {
			a.current(a.last)
		} else {
			a.torn = a.torn || !follows
			a.closeUnit(a.intact && follows)
		}
	}
	if a.open == t {
		a.intact = a.intact && follows
	} else {
		a.intact = m.Seq == t.after+1
	}
	a.last, a.newest, a.open = m.Seq, false, t
	a.gap = a.gap || !follows
	a.torn = a.torn || member && a.gap
	if len(a.held) == 0 {
		a.since = now
	}
	a.held = append(a.held, *m)
	a.bytes += len(m.Header) + len(m.Data)
	if !member || commits {
		a.closeUnit(member && a.intact)
	}
	return wasCurrent
}

// closeUnit records that the buffered messages end at a transaction boundary, and releases them if it can. complete is
// true if they end with a transaction that has all its messages.
func (a *assembler) closeUnit(complete bool) {
	a.open, a.boundary = transaction{}, len(a.held)
	if complete {
		a.complete = len(a.held)
	}
	switch full := a.bytes >= heldBytesMax || len(a.held) >= heldMsgsMax; {
	case !a.torn:
		a.release(a.boundary)
	case full && a.complete > 0:
		a.release(a.complete)
	case full:
		a.release(a.boundary)
	}
}

// reachedNewest records that the origin has no message after the last one received, and reports whether the mirror has
// caught up. It has not if a transaction is still open, because a nats-server origin stores a transaction one message
// at a time and the rest may follow.
func (a *assembler) reachedNewest() bool {
	if a.open != (transaction{}) {
		a.newest = true
		return false
	}
	a.current(a.last)
	return true
}

// current releases all buffered messages, because the mirror has caught up with the origin. through is the origin's
// last sequence.
func (a *assembler) current(through uint64) {
	a.release(len(a.held))
	a.last = max(a.last, through)
	a.open, a.gap, a.torn, a.newest = transaction{}, false, false, false
}

// expire releases messages that were held for too long, so that a mirror that never catches up still makes progress.
func (a *assembler) expire(now time.Time) {
	switch age := now.Sub(a.since); {
	case age >= heldFor && a.complete > 0:
		a.release(a.complete)
	case age >= heldForMax && a.boundary > 0:
		a.release(a.boundary)
	default:
		return
	}
	a.since = now
}

// unblock releases buffered messages early. It is called when flow control has stopped the origin from sending more
// until some are acknowledged.
func (a *assembler) unblock() {
	if a.boundary > 0 {
		a.release(a.boundary)
	} else {
		a.release(len(a.held))
	}
}

// release emits the first n held messages as one unit.
func (a *assembler) release(n int) {
	if n == 0 {
		return
	}
	a.emit(a.held[:n])
	for i := range n {
		a.bytes -= len(a.held[i].Header) + len(a.held[i].Data)
	}
	a.held = slices.Delete(a.held, 0, n)
	if len(a.held) == 0 && cap(a.held) > pageMsgsMax {
		a.held = nil
	}
	a.boundary, a.complete = max(a.boundary-n, 0), max(a.complete-n, 0)
}
