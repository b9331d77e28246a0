package search

import (
	"strings"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// SeqCursor walks messages in order of sequence.
type SeqCursor interface {
	Seek(seq uint64) bool     // to the first message at or above seq
	SeekBack(seq uint64) bool // to the last message at or below seq
	Next() bool
	Prev() bool
	Seq() uint64
	Subject() string // good until the cursor moves
}

// Source is one state of an engine.
type Source interface {
	State() storage.State
	Subject(subject string) (storage.SubjectState, bool)
	SubjectSeqs(subject string, from uint64, fn func(seq uint64) bool)

	// SeqCursor and SubjectCursor return new cursors, which are closed after use.
	SeqCursor() SeqCursor
	SubjectCursor() SubjectCursor

	// NextOf returns the oldest sequence of a literal subject at or above from, LastOf its newest
	// at or below upTo.
	NextOf(subject string, from uint64) (seq uint64, ok bool)
	LastOf(subject string, upTo uint64) (seq uint64, ok bool)

	// Tail is about how many messages there are at or above from.
	Tail(from uint64) uint64
}

// A search makes a number of steps through the messages, then as many through the subjects, then twice
// as many of each, and so on. A step from message to message is much the cheaper one.
const (
	firstSubjects   = 16
	messagesPerStep = 16
)

// LastSeq is that of storage.Reader.
//
// Two searches run in turns, and the first to finish wins: back from upTo through the messages, and
// through the matching subjects. One is quick if many messages match, the other if few do; both
// together cost about twice what the better one would.
func LastSeq(x Source, text string, upTo uint64) (uint64, bool) {
	if last := x.State().LastSeq; upTo == 0 || upTo > last {
		upTo = last
	}
	f := NewFilter(text)
	if f.Literal() {
		return x.LastOf(text, upTo)
	}
	var w *Walker
	best := uint64(0)
	c := x.SeqCursor()
	more := c.SeekBack(upTo)
	for budget := firstSubjects; ; budget *= 2 {
		for range messagesPerStep * budget {
			if !more {
				return 0, false
			}
			if f.Match(c.Subject()) {
				return c.Seq(), true
			}
			more = c.Prev()
		}
		if w == nil {
			w = Walk([]string{text}, "", x.SubjectCursor)
		}
		for range budget {
			if !w.Next() {
				return best, best > 0
			}
			seq, ok := w.state.Last, true
			if seq > upTo {
				seq, ok = x.LastOf(w.Key(), upTo)
			}
			if ok && seq > best {
				best = seq
			}
		}
	}
}

// NextSeq is that of storage.Reader. It searches in two ways in turns, as LastSeq does. Starting a walk costs a seek per
// filter, so the first turn grows with their number.
func NextSeq(x Source, filters []string, from uint64) (uint64, string, bool) {
	if len(filters) == 1 && !strings.ContainsAny(filters[0], "*>") {
		seq, ok := x.NextOf(filters[0], from)
		return seq, filters[0], ok
	}
	fs := newMatcher(filters)
	var w *Walker
	var best uint64
	var bestSubject string
	c := x.SeqCursor()
	more := c.Seek(from)
	for budget := max(firstSubjects, len(filters)); ; budget *= 2 {
		for range messagesPerStep * budget {
			if !more {
				return 0, "", false
			}
			if fs.match(c.Subject()) {
				return c.Seq(), strings.Clone(c.Subject()), true
			}
			more = c.Next()
		}
		if w == nil {
			w = Walk(filters, "", x.SubjectCursor)
		}
		for range budget {
			if !w.Next() {
				return best, bestSubject, best > 0
			}
			seq, ok := w.state.First, w.state.Last >= from
			if ok && seq < from {
				seq, ok = x.NextOf(w.Key(), from)
			}
			if ok && (best == 0 || seq < best) {
				best, bestSubject = seq, w.Key()
			}
		}
	}
}

// shortTail is the number of messages up to which Count scans them without trying the subjects first.
const shortTail = 4096

// Count is that of storage.Reader.
func Count(x Source, filters []string, from uint64, lastOnly bool) uint64 {
	st := x.State()
	if MatchesAll(filters) && from <= st.FirstSeq {
		if lastOnly {
			return st.Subjects
		}
		return st.Msgs
	}
	// A tail that is shorter than the list of subjects is scanned, unless the filters match far fewer subjects still.
	budget := st.Subjects
	if tail := x.Tail(from); from > st.FirstSeq && tail < st.Subjects {
		if budget = tail / messagesPerStep; budget < shortTail/messagesPerStep || MatchesAll(filters) {
			return countTail(x, newMatcher(filters), from, lastOnly)
		}
	}
	n := uint64(0)
	for w := Walk(filters, "", x.SubjectCursor); w.Next(); budget-- {
		if budget == 0 {
			return countTail(x, newMatcher(filters), from, lastOnly)
		}
		switch s := w.State(); {
		case s.Last < from:
		case lastOnly:
			n++
		case s.First >= from:
			n += s.Msgs
		default:
			x.SubjectSeqs(w.Key(), from, func(uint64) bool { n++; return true })
		}
	}
	return n
}

// countTail counts by way of the messages, for when they are few.
func countTail(x Source, fs matcher, from uint64, lastOnly bool) uint64 {
	n := uint64(0)
	c := x.SeqCursor()
	for more := c.Seek(from); more; more = c.Next() {
		subject := c.Subject()
		if !fs.match(subject) {
			continue
		}
		if lastOnly {
			if s, _ := x.Subject(subject); s.Last != c.Seq() {
				continue
			}
		}
		n++
	}
	return n
}

// matcher matches a list of filters. An empty list matches everything.
type matcher struct {
	few  []Filter
	many subject.Set // unless few is set
	all  bool
}

func newMatcher(texts []string) matcher {
	if _, exclude := subject.SplitFilters(texts); len(exclude) > 0 || len(texts) > subject.FewPatterns {
		return matcher{many: subject.NewSet(texts)}
	}
	m := matcher{few: make([]Filter, len(texts)), all: len(texts) == 0}
	for i, t := range texts {
		m.few[i] = NewFilter(t)
	}
	return m
}

func (m *matcher) match(s string) bool {
	for i := range m.few {
		if m.few[i].Match(s) {
			return true
		}
	}
	return m.all || m.many.Match(s)
}

// Matcher returns a function that reports whether a subject matches one of the filters.
func Matcher(filters []string) func(subject string) bool {
	if MatchesAll(filters) {
		return func(string) bool { return true }
	}
	m := newMatcher(filters)
	return m.match
}

// MatchesAll reports whether a list of filters matches every subject.
func MatchesAll(filters []string) bool {
	if _, exclude := subject.SplitFilters(filters); len(exclude) > 0 {
		return false
	}
	for _, f := range filters {
		if f == ">" {
			return true
		}
	}
	return len(filters) == 0
}
