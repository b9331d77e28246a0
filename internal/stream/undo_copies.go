package stream

import (
	"math"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// This file estimates the disk space that a command's removals take in the retention window. A leader uses it before it
// proposes the command. Any goroutine may call it.

const (
	// smallWindowBytes is the size up to which a window counts as needing no space. It cannot change; see applyUndoBudget.
	smallWindowBytes = 1 << 20

	// copyOverhead is about what a removal stores besides its value: index entries and a marker.
	copyOverhead = 256

	// A put's previous value is looked up only if the room is less than this many average values. Most puts are charged
	// enough by their own size, and the lookup costs a read on rocksdb.
	putLookupValues = 64 << 10
)

// Urgency says what happens to a command whose removals do not fit on the disk.
type Urgency uint8

// The urgencies. Every write and purge of a client waits, so that they stay in order.
const (
	Refusable  Urgency = iota // it waits for space, and is then refused
	Deferrable                // it waits for space, and then gives up undo values
	Immediate                 // it gives up undo values, and overtakes commands that wait
)

// Urgency classifies the command.
func (p *Proposal) Urgency() Urgency {
	q := p.unwrapped()
	return kinds[q.Kind()].urgency
}

// CopiesRemovals reports whether removals need space in a retention window.
func (s *Stream) CopiesRemovals() bool {
	set := s.settings.Load()
	return set != nil && set.retainFor > 0 && set.retainBytes > smallWindowBytes
}

// CopiedBytes returns a running total of what removals have copied on this replica. s may be nil.
func (s *Stream) CopiedBytes() int64 {
	if s == nil {
		return 0
	}
	return s.retained.Load()
}

// RemovableBytes returns what the removal of all messages would copy.
func (s *Stream) RemovableBytes() int64 {
	st := s.engine.State()
	return int64(st.Bytes + st.Msgs*copyOverhead)
}

// StepCopies returns about the most that one step of an expiry copies. A step exceeds StepBytes by its last value.
func (s *Stream) StepCopies() int64 {
	return min(StepBytes+StepBytes/4, s.RemovableBytes(), int64(s.settings.Load().retainBytes))
}

// CopyEstimate is the result of Stream.Copies.
type CopyEstimate struct {
	Bytes  int64
	Rough  bool // the count stopped at its limit, so Bytes is the most that any command could copy
	OfLock bool // the command deletes one key of a lock or lease
}

// Copies estimates the bytes that a command copies into the window. It is more precise the less room the disk has for them.
// It stops counting beyond limit, because a lookup reads the value on rocksdb. CopiesRemovals must be true.
func (s *Stream) Copies(p *Proposal, room, limit int64) CopyEstimate {
	set, st, q := s.settings.Load(), s.engine.State(), p.unwrapped()
	most := int64(set.retainBytes)
	e := copyEstimate{s: s, history: set.Config.MaxMsgsPerSubject, room: room, limit: min(limit, most)}
	e.puts = room/putLookupValues <= int64(st.Bytes/max(st.Msgs, 1))
	s.visitRemovals(&q, &e)
	c := CopyEstimate{Bytes: min(e.bytes, most), OfLock: q.Kind() == KindPublish && q.EachMessage(s.releasesLock)}
	if e.stopped && e.bytes < most {
		c.Bytes, c.Rough = min(max(e.bytes, s.RemovableBytes()), most), true
	}
	return c
}

// releasesLock reports whether a message is how a client-side lock leaves its key or its queue.
func (s *Stream) releasesLock(m Message) bool {
	switch {
	case !header.IsMarker(m.Header):
		return false
	case strings.Contains(m.Subject, "._cleat."):
		return true
	case !header.Has(m.Header, header.ExpectedSubjectSeq):
		return false
	}
	last, _ := s.newest(m.Subject)
	return slices.ContainsFunc(api.LeaseHeaders, func(name string) bool { return header.Has(last.Header, name) })
}

// copyEstimate is the removalVisitor of Copies.
type copyEstimate struct {
	s           *Stream
	history     int64
	room, limit int64
	puts        bool // also count the values that puts replace

	bytes   int64
	stopped bool // some removals were not counted
}

func (e *copyEstimate) minds(Message) bool { return true }
func (e *copyEstimate) everything()        { e.bytes += e.s.RemovableBytes() }
func (e *copyEstimate) step(copies func(e *copyEstimate)) {
	e.limit = math.MaxInt64 // A step is short.
	copies(e)
}

func (e *copyEstimate) fullStep() { e.bytes = e.s.StepCopies() }

func (e *copyEstimate) enough() bool {
	e.stopped = e.bytes > e.limit
	return e.stopped
}

func (e *copyEstimate) revision(seq uint64, f fate) {
	if f == keptValue {
		e.bytes += int64(storage.SizeOf(e.s.engine, seq)) + copyOverhead
	}
}

func (e *copyEstimate) key(subj string, through uint64, f fate) {
	switch f {
	case purgedValue:
		return
	case keptIfDeleted:
		if last, ok := e.s.newest(subj); !ok || !header.IsMarker(last.Header) {
			return
		}
	case keptValue:
	}
	var seqs []uint64
	e.s.engine.SubjectSeqs(subj, 0, func(seq uint64) bool {
		if seq <= through {
			seqs = append(seqs, seq)
		}
		return seq < through
	})
	for i := 0; i < len(seqs) && !e.enough(); i++ {
		e.revision(seqs[i], keptValue)
	}
}

func (e *copyEstimate) pushedOut(subj string, marker bool) {
	if e.puts || marker {
		key, _ := e.s.engine.Subject(subj)
		e.oldest(key)
	}
}

// oldest adds a key's first revision if its history is full.
func (e *copyEstimate) oldest(key storage.SubjectState) {
	if e.history > 0 && key.Msgs >= uint64(e.history) {
		e.revision(key.First, keptValue)
	}
}

func (e *copyEstimate) deleteKeys(p Purge) {
	if step := e.s.StepCopies(); 16*step <= e.room {
		e.bytes = step
		return
	}
	var keys []storage.SubjectState
	e.s.engine.Subjects([]string{p.Filter}, p.After, func(_ string, key storage.SubjectState) bool {
		keys = append(keys, key)
		return uint64(len(keys)) < p.Most
	})
	for i := 0; i < len(keys) && e.bytes < StepBytes; i++ {
		e.oldest(keys[i])
	}
}

func (e *copyEstimate) compaction(d fields.Reader) {
	d.Byte()
	for marker := uint64(0); len(d.B) > 0 && !d.Bad && e.bytes < compactBytesMax; {
		marker += d.Uvarint()
		if seq, subj, _ := e.s.engine.NextSeq(nil, marker); seq == marker {
			e.key(subj, marker, keptValue)
		}
	}
}
