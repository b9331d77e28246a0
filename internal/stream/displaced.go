package stream

import (
	"iter"
	"slices"
	"sync/atomic"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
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
func (s *Stream) Displaced(p *Proposal) (bytes int) {
	set := s.settings.Load()
	if set == nil || !s.large.possible.Load() {
		return 0
	}
	row := &kinds[p.Kind()]
	switch {
	case row.displaced != nil:
		return row.displaced(s, p.Encoded[1:])
	case !set.readsRemoved, row.messages == nil && row.imported == nil:
		return 0
	case p.is(KindPublish): // EachMessage would allocate for every forwarded put.
		if m, err := decodePublish(p.Encoded[1:]); err != nil || !s.mayDisplace(m.header, m.data) {
			return 0
		}
	}
	p.EachMessage(func(m Message) bool {
		if s.mayDisplace(m.Header, m.Data) {
			bytes += s.displacedFrom(s.StoredName(m.Subject), header.Has(m.Header, header.Rollup))
		}
		return bytes < StepBytes
	})
	return bytes
}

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

func (s *Stream) displacedByLease(id string) (bytes int) {
	for _, subj := range s.leases.subjectsOf(id) {
		bytes += s.displacedFrom(subj, true) // Its marker may be a rollup.
		if bytes >= StepBytes {
			break
		}
	}
	return bytes
}

// The values of kindRow.displaced. A malformed command fails when it is applied.

func deletedMessage(s *Stream, body []byte) int {
	d, _ := decodeDelete(body)
	return s.displacedAt(d.Seq)
}

func expiredKey(s *Stream, body []byte) int { return s.displacedFrom(string(body), true) }

func purgedKey(s *Stream, body []byte) int {
	p, _ := decodeKeyPurge(body)
	return s.displacedFrom(p.Filter, true)
}

func revokedLease(s *Stream, body []byte) int {
	v, _ := decodeRevocation(body)
	return s.displacedByLease(v.ID)
}

func endedLeases(s *Stream, body []byte) (bytes int) {
	for d := (fields.Reader{B: body}); len(d.B) > 0 && !d.Bad && bytes < StepBytes; {
		bytes += s.displacedByLease(string(d.Bytes()))
	}
	return bytes
}

func mirroredKeys(s *Stream, body []byte) (bytes int) {
	d := fields.Reader{B: body}
	for d.Uvarint(); len(d.B) > 0 && !d.Bad && bytes < StepBytes; {
		_, _, subj := d.Byte(), d.Uvarint(), string(d.Bytes())
		bytes += s.displacedFrom(subj, true)
	}
	return bytes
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
