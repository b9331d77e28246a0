package search

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// SubjectCursor walks subjects in byte order.
type SubjectCursor interface {
	Seek(key string) bool // to the first subject that is not below key
	Next() bool
	Key() string // good until the cursor moves
	State() storage.SubjectState
}

// Walker visits the subjects that match any of a list of filters, once each, in byte order.
type Walker struct {
	arms  []arm // a min-heap by current subject
	key   []byte
	state storage.SubjectState

	excluded *subject.Set // nil if the filters exclude nothing
}

// arm walks the matches of one filter, or of many that have the same literal prefix.
type arm struct {
	f     Filter
	many  *subject.Set // if set, it decides, and f has only the prefix
	c     SubjectCursor
	valid bool
}

// Walk returns a walker that is positioned before the first match that sorts after the subject after. An empty list of
// filters matches every subject.
func Walk(filters []string, after string, cursor func() SubjectCursor) *Walker {
	filters, exclude := subject.SplitFilters(filters)
	if MatchesAll(filters) {
		filters = []string{">"}
	}
	w := &Walker{}
	if len(exclude) > 0 {
		set := subject.NewSet(exclude)
		w.excluded = &set
	}
	for _, a := range armsOf(filters) {
		a.c = cursor()
		start := a.f.prefix
		if after >= start {
			start = after + "\x00"
		}
		a.valid = a.c.Seek(start)
		if a.settle(); a.valid {
			w.arms = append(w.arms, a)
		}
	}
	for i := len(w.arms)/2 - 1; i >= 0; i-- {
		w.sink(i)
	}
	return w
}

// armsPerPrefix is the number of filters with one prefix up to which each has its own arm, which can skip subjects.
const armsPerPrefix = 32

// armsOf returns the arms for a list of filters. Each arm may have to visit every subject under its prefix, so many
// filters with one prefix share an arm.
func armsOf(filters []string) []arm {
	arms := make([]arm, len(filters))
	for i, text := range filters {
		arms[i].f = NewFilter(text)
	}
	if len(arms) <= armsPerPrefix {
		return arms
	}
	slices.SortFunc(arms, func(a, b arm) int { return strings.Compare(a.f.prefix, b.f.prefix) })
	set, merged := subject.NewSet(filters), arms[:0]
	for len(arms) > 0 {
		n, prefix := 1, arms[0].f.prefix
		for n < len(arms) && arms[n].f.prefix == prefix {
			n++
		}
		if n > armsPerPrefix {
			merged = append(merged, arm{f: Filter{prefix: prefix}, many: &set})
		} else {
			merged = append(merged, arms[:n]...)
		}
		arms = arms[n:]
	}
	return merged
}

// settle moves the arm to the next match at or after where it is.
func (a *arm) settle() {
	for a.valid {
		key := a.c.Key()
		if a.many != nil {
			if a.valid = strings.HasPrefix(key, a.f.prefix); !a.valid || a.many.Match(key) {
				return
			}
			a.valid = a.c.Next()
			continue
		}
		ok, seek, more := a.f.step(key)
		if ok {
			return
		}
		if !more {
			a.valid = false
			return
		}
		// Often the next subject is the one sought.
		if a.valid = a.c.Next(); a.valid && a.c.Key() < seek {
			a.valid = a.c.Seek(seek)
		}
	}
}

// Next advances to the next match, and reports whether there is one.
func (w *Walker) Next() bool {
	for w.step() {
		if w.excluded == nil || !w.excluded.Match(w.Key()) {
			return true
		}
	}
	return false
}

// step advances to the next subject that one of the arms matches.
func (w *Walker) step() bool {
	if len(w.arms) == 0 {
		return false
	}
	w.key = append(w.key[:0], w.arms[0].c.Key()...)
	w.state = w.arms[0].c.State()
	for len(w.arms) > 0 && w.arms[0].c.Key() == string(w.key) {
		a := &w.arms[0]
		a.valid = a.c.Next()
		if a.settle(); !a.valid {
			last := len(w.arms) - 1
			w.arms[0], w.arms = w.arms[last], w.arms[:last]
		}
		w.sink(0)
	}
	return true
}

// sink restores the heap order below arm i.
func (w *Walker) sink(i int) {
	for {
		least := i
		for child := 2*i + 1; child < min(2*i+3, len(w.arms)); child++ {
			if w.arms[child].c.Key() < w.arms[least].c.Key() {
				least = child
			}
		}
		if least == i {
			return
		}
		w.arms[i], w.arms[least], i = w.arms[least], w.arms[i], least
	}
}

// Key is the current subject.
func (w *Walker) Key() string { return string(w.key) }

// State is that of the current subject.
func (w *Walker) State() storage.SubjectState { return w.state }
