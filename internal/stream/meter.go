package stream

import (
	"slices"

	"github.com/cleatkv/cleat/internal/invariant"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// LockedVisitsMax is the number of records that one reader may visit while it holds the stream's lock. Builds with
// invariants assert it. Work that grows with the stream belongs on a FrozenView.
const LockedVisitsMax = 1 << 15

// lockedReader returns the reader for a callback that runs under the stream's lock.
func (s *Stream) lockedReader() storage.Reader {
	if invariant.Enabled && s.engine.State().LastSeq > LockedVisitsMax {
		return &meter{Reader: s.engine}
	}
	return s.engine
}

// meter counts the records that a reader visits. A search inside the engine is charged its worst case, so that a test
// on one engine also covers the others.
type meter struct {
	storage.Reader
	visits uint64
}

func (m *meter) visit(n uint64) bool {
	m.visits += n
	if m.visits > LockedVisitsMax {
		invariant.Assert(false, "stream: a reader visited %d records under the stream's lock; use a frozen view", m.visits)
	}
	return true
}

// search charges a search of the sequences in [from, to].
func (m *meter) search(filters []string, from, to uint64) {
	m.visit(1)
	if from <= to && slices.ContainsFunc(filters, subject.HasWildcard) {
		m.visit(min(to-from, m.State().Msgs))
	}
}

func (m *meter) Load(seq uint64) (storage.Message, error) {
	m.visit(1)
	return m.Reader.Load(seq)
}

func (m *meter) Aux(key string) ([]byte, bool) {
	m.visit(1)
	return m.Reader.Aux(key)
}

func (m *meter) Subjects(filters []string, after string, fn func(string, storage.SubjectState) bool) {
	m.Reader.Subjects(filters, after, func(subj string, s storage.SubjectState) bool { return m.visit(1) && fn(subj, s) })
}

func (m *meter) SubjectSeqs(subj string, from uint64, fn func(uint64) bool) {
	m.Reader.SubjectSeqs(subj, from, func(seq uint64) bool { return m.visit(1) && fn(seq) })
}

func (m *meter) AuxRange(prefix string, fn func(string, []byte) bool) { m.AuxFrom(prefix, "", fn) }

func (m *meter) AuxFrom(prefix, from string, fn func(string, []byte) bool) {
	m.Reader.AuxFrom(prefix, from, func(key string, value []byte) bool { return m.visit(1) && fn(key, value) })
}

func (m *meter) NextSeq(filters []string, from uint64) (uint64, string, bool) {
	seq, subj, ok := m.Reader.NextSeq(filters, from)
	if ok {
		m.search(filters, from, seq)
	} else {
		m.search(filters, from, m.State().LastSeq)
	}
	return seq, subj, ok
}

func (m *meter) Count(filters []string, from uint64, lastOnly bool) uint64 {
	m.search([]string{">"}, from, m.State().LastSeq)
	return m.Reader.Count(filters, from, lastOnly)
}
