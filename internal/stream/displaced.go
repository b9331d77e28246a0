package stream

import (
	"iter"
	"slices"
	"sync/atomic"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// A small command can remove large values. If it cannot stop halfway, the leader estimates those bytes before it proposes
// the command, and puts fewer such commands into a log entry (ADR 54). No verdict depends on an estimate. Any goroutine
// may ask for one.

const (
	// largeValueBytes is the size from which a value counts. A full log entry of smaller ones stays within StepBytes.
	largeValueBytes = 16 << 10

	sampleEvery  = 8    // keys for each lookup, while large values are rare
	alertLookups = 4096 // keys that are all looked up after a large value was found
	revisionsMax = 64   // of one key; the longest history of a bucket
)

// largeValues decides which keys are worth a lookup. On rocksdb, a lookup reads the value, so one for every key would
// slow down the removal of small values.
type largeValues struct {
	possible atomic.Bool  // the stream may hold some
	typical  atomic.Bool  // its average message is large
	alert    atomic.Int32 // what is left of alertLookups
}

// load starts from stored messages, whose individual sizes are unknown.
func (l *largeValues) load(st storage.State) {
	l.possible.Store(st.Bytes > StepBytes)
	l.update(st)
}

func (l *largeValues) stored(size uint64) {
	if size >= largeValueBytes {
		l.possible.Store(true)
	}
}

func (l *largeValues) update(st storage.State) {
	if typical := st.Bytes > max(StepBytes, st.Msgs*largeValueBytes); typical != l.typical.Load() {
		l.typical.Store(typical)
	}
}

func (l *largeValues) looksUp(subj string) bool {
	if l.alert.Load() > 0 {
		l.alert.Add(-1)
		return true
	}
	return l.typical.Load() || xxh3.HashString(subj)%sampleEvery == 0
}

// Displaced estimates the bytes of the large values that a command will remove; see replica.Cost. It may stop counting at
// StepBytes. It is 0 for the steps of a large removal, which have a stepBudget instead.
func (s *Stream) Displaced(p *Proposal) int {
	set := s.settings.Load()
	if set == nil || !s.large.possible.Load() {
		return 0
	}
	q := p.unwrapped()
	switch row := &kinds[q.Kind()]; {
	case q.is(KindTouch): // It copies the value, and removes one of about that size.
		return int(touchGrowth(s, q.Encoded))
	case row.removes != nil:
	case !set.readsRemoved, row.messages == nil && row.imported == nil:
		return 0
	case q.Encoded == nil: // The visitor would be allocated for every put.
		if !s.mayDisplace(q.Header, q.Data) {
			return 0
		}
	case q.is(KindPublish):
		if m, err := decodePublish(q.Encoded[1:]); err != nil || !s.mayDisplace(m.header, m.data) {
			return 0
		}
	}
	d := displacement{s: s}
	s.visitRemovals(&q, &d)
	return d.bytes
}

// displacement is the removalVisitor of Displaced. An erased value counts too, because it is read.
type displacement struct {
	s     *Stream
	bytes int
}

func (d *displacement) revision(seq uint64, _ fate)       { d.bytes += d.s.displacedAt(seq) }
func (d *displacement) key(subj string, _ uint64, _ fate) { d.bytes += d.s.displacedFrom(subj, true) }
func (d *displacement) everything()                       { d.bytes += int(min(d.s.engine.State().Bytes, StepBytes)) }
func (d *displacement) minds(m Message) bool              { return d.s.mayDisplace(m.Header, m.Data) }
func (d *displacement) pushedOut(subj string, _ bool)     { d.bytes += d.s.displacedFrom(subj, false) }
func (d *displacement) step(func(*copyEstimate))          {}
func (d *displacement) enough() bool                      { return d.bytes >= StepBytes }

// mayDisplace reports whether a message is likely to be much smaller than the one that it replaces.
func (s *Stream) mayDisplace(block, data []byte) bool {
	return len(data) < largeValueBytes && (s.large.typical.Load() || block != nil && header.IsMarker(block))
}

// displacedFrom estimates the removal of all revisions of a key, or only of the one that a write pushes out.
func (s *Stream) displacedFrom(subj string, all bool) (bytes int) {
	history := s.Config().MaxMsgsPerSubject
	if !all && history <= 0 || !s.large.looksUp(subj) {
		return 0
	}
	switch key, ok := s.engine.Subject(subj); {
	case !ok, !all && key.Msgs < uint64(history):
		return 0
	case !all, key.Msgs == 1:
		return s.displacedAt(key.First)
	}
	visited := 0
	s.engine.SubjectSeqs(subj, 0, func(seq uint64) bool {
		bytes += s.displacedAt(seq)
		visited++
		return bytes < StepBytes && visited < revisionsMax
	})
	return bytes
}

// displacedAt returns the size of a message if it is large, and otherwise 0.
func (s *Stream) displacedAt(seq uint64) int {
	size := storage.SizeOf(s.engine, seq)
	if size < largeValueBytes {
		return 0
	}
	s.large.alert.Store(alertLookups)
	return int(size)
}

func (s *Stream) displacedByLease(id string) int {
	d := displacement{s: s}
	s.visitLease(id, &d)
	return d.bytes
}

// SplitLeases divides the leases that are due into the parts for one command each. The end of one lease is atomic.
func (s *Stream) SplitLeases(ids []string) iter.Seq[[]string] {
	return splitByBytes(s, ids, max(len(ids), 1), s.displacedByLease)
}

// SplitRemovals divides a mirror's removals into the parts for one command each, of at most keys. s may be nil.
func (s *Stream) SplitRemovals(all []api.KeyRemoval, keys int) iter.Seq[[]api.KeyRemoval] {
	return splitByBytes(s, all, keys, func(k api.KeyRemoval) int { return s.displacedFrom(k.Subject, true) })
}

// splitByBytes is slices.Chunk that also ends a part once it displaces StepBytes.
func splitByBytes[T any](s *Stream, all []T, most int, displaced func(T) int) iter.Seq[[]T] {
	if s == nil || !s.large.possible.Load() {
		return slices.Chunk(all, most)
	}
	return func(yield func([]T) bool) {
		for rest := all; len(rest) > 0; {
			n := 0
			for bytes := 0; n < min(len(rest), most) && bytes < StepBytes; n++ {
				bytes += displaced(rest[n])
			}
			if !yield(rest[:n:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}
