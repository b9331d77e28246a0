package stream

import (
	"encoding/binary"
	"math"
	"strings"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// This file describes what each command removes, for the leader's estimates: Stream.Displaced and Stream.Copies. No verdict
// depends on them, and any goroutine may ask. A malformed command fails when it is applied.

// removalVisitor receives what a command will remove.
type removalVisitor interface {
	revision(seq uint64, f fate)
	key(subj string, through uint64, f fate) // the revisions up to through
	everything()

	// minds reports whether the removals that a message causes are worth a lookup.
	minds(m Message) bool
	// pushedOut reports a new revision of a key, which removes the oldest one if the history is full.
	pushedOut(subj string, marker bool)

	// step reports a command that stops by itself after a bounded number of bytes. copies estimates what it retains.
	step(copies func(*copyEstimate))

	// enough is called before a further removal, and reports that it and the rest can be skipped.
	enough() bool
}

// fate says whether a retention window keeps a removed value.
type fate uint8

const (
	keptValue fate = iota
	purgedValue
	keptIfDeleted // the purge of a deleted key is a compaction, which retains its history
)

const allRevisions = math.MaxUint64

// unwrapped returns the command that does the work; see kindRow.inner.
func (p *Proposal) unwrapped() Proposal {
	q := *p
	for kinds[q.Kind()].inner != nil {
		inner := kinds[q.Kind()].inner(q.Encoded[1:])
		if len(inner) == 0 {
			break
		}
		q = Proposal{Encoded: inner}
	}
	return q
}

// visitRemovals reports what an unwrapped command removes.
func (s *Stream) visitRemovals(p *Proposal, v removalVisitor) {
	if removes := kinds[p.Kind()].removes; removes != nil {
		removes(s, p.Encoded[1:], v)
		return
	}
	p.EachMessage(func(m Message) bool {
		if v.enough() {
			return false
		}
		if v.minds(m) {
			s.visitMessage(m, v)
		}
		return true
	})
}

func (s *Stream) visitMessage(m Message, v removalVisitor) {
	switch rollup := header.Get(m.Header, header.Rollup); {
	case isExplicitPurge(m.Header):
		v.key(s.StoredName(m.Subject), allRevisions, purgedValue)
	case len(rollup) == 0:
		v.pushedOut(s.StoredName(m.Subject), header.IsMarker(m.Header))
	case strings.EqualFold(string(rollup), "all"), subject.HasWildcard(m.Subject):
		v.everything()
	default:
		v.key(s.StoredName(m.Subject), allRevisions, keptValue)
	}
}

func (s *Stream) visitLease(id string, v removalVisitor) {
	for _, subj := range s.leases.subjectsOf(id) {
		if v.enough() {
			return
		}
		v.key(subj, allRevisions, keptValue) // Its marker may be a rollup.
	}
}

// The values of kindRow.inner.

func afterWriter(body []byte) []byte {
	d := fields.Reader{B: body}
	d.Bytes()
	return d.B
}

func afterBudget(body []byte) []byte {
	d := fields.Reader{B: body}
	d.Uvarint()
	return d.B
}

// The values of kindRow.removes.

func deletedMessage(_ *Stream, body []byte, v removalVisitor) {
	switch c, err := decodeDelete(body); {
	case err != nil:
	case c.Erase:
		v.revision(c.Seq, purgedValue)
	default:
		v.revision(c.Seq, keptValue)
	}
}

func expiredMessages(_ *Stream, _ []byte, v removalVisitor) { v.step((*copyEstimate).fullStep) }

func someExpiredMessages(s *Stream, body []byte, v removalVisitor) {
	if limit, _ := binary.Uvarint(body); limit > 0 {
		expiredMessages(s, body, v)
	}
}

func expiredKey(s *Stream, body []byte, v removalVisitor) {
	if filter := string(body); subject.HasWildcard(filter) {
		expiredMessages(s, body, v)
	} else {
		v.key(filter, allRevisions, keptValue)
	}
}

func purgedKey(_ *Stream, body []byte, v removalVisitor) {
	p, _ := decodeKeyPurge(body)
	v.key(p.Filter, allRevisions, keptIfDeleted)
}

func deletedKeys(_ *Stream, body []byte, v removalVisitor) {
	d := fields.Reader{B: body}
	d.Bytes()
	keys, _ := decodePurgeSome(d.B)
	v.step(func(e *copyEstimate) { e.deleteKeys(keys) })
}

func compactedKeys(_ *Stream, body []byte, v removalVisitor) {
	v.step(func(e *copyEstimate) { e.compaction(fields.Reader{B: body}) })
}

func mirroredKeys(_ *Stream, body []byte, v removalVisitor) {
	d := fields.Reader{B: body}
	for d.Uvarint(); len(d.B) > 0 && !d.Bad && !v.enough(); {
		flags, seq, subj := d.Byte(), d.Uvarint(), string(d.Bytes())
		if flags&removalPurged != 0 {
			v.key(subj, seq, purgedValue)
		} else {
			v.key(subj, seq, keptValue)
		}
	}
}

func endedLeases(s *Stream, body []byte, v removalVisitor) {
	for d := (fields.Reader{B: body}); len(d.B) > 0 && !d.Bad && !v.enough(); {
		s.visitLease(string(d.Bytes()), v)
	}
}

func revokedLease(s *Stream, body []byte, v removalVisitor) {
	d := fields.Reader{B: body}
	s.visitLease(string(d.Bytes()), v)
}

// releasedLock reports the keys on the holder's lease, although a waiter's release leaves them.
func releasedLock(s *Stream, body []byte, v removalVisitor) {
	d := fields.Reader{B: body}
	s.visitLease(s.leases.idOfKey(string(d.Bytes())), v)
}
