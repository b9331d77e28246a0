package subject

import (
	"hash/fnv"
	"slices"
	"strings"
	"sync/atomic"
	"weak"
)

// FewPatterns is the largest number of patterns for which trying each one is cheaper than using a trie.
const FewPatterns = 8

// Set matches subjects against a list of patterns, at a cost that does not grow with the length of the list. It is
// immutable. An empty list matches nothing. The list may exclude patterns; see Selection.Filters.
type Set struct {
	excluded *Set
	anyCase  *Set // matches the subject in lowercase; see AnyCase
	few      []string
	many     *compiled
}

type compiled struct {
	patterns []string
	trie     Trie[struct{}]
}

// recentSets caches the tries of long lists, because a consumer passes the same list to every search. The pointers are
// weak, so the cache retains no memory. Results do not depend on it.
var recentSets [256]atomic.Pointer[weak.Pointer[compiled]]

// NewSet returns a Set of the given patterns. The caller must not modify the slice while the Set is in use.
func NewSet(patterns []string) Set {
	include, exclude := SplitFilters(patterns)
	s := newSet(include)
	if len(exclude) > 0 {
		excluded := newSet(exclude)
		s.excluded = &excluded
	}
	return s
}

func newSet(patterns []string) Set {
	if !slices.ContainsFunc(patterns, isAnyCase) {
		return newExactSet(patterns)
	}
	var exact, lower []string
	for _, p := range patterns {
		if isAnyCase(p) {
			lower = append(lower, p[len(anyCaseMark):])
		} else {
			exact = append(exact, p)
		}
	}
	s, anyCase := newExactSet(exact), newExactSet(lower)
	s.anyCase = &anyCase
	return s
}

func newExactSet(patterns []string) Set {
	if len(patterns) <= FewPatterns {
		return Set{few: patterns}
	}
	h := fnv.New32a()
	for _, i := range [...]int{0, len(patterns) / 2, len(patterns) - 1} {
		_, _ = h.Write([]byte(patterns[i])) // It cannot fail.
	}
	slot := &recentSets[h.Sum32()%uint32(len(recentSets))]
	if p := slot.Load(); p != nil {
		if c := p.Value(); c != nil && slices.Equal(c.patterns, patterns) {
			return Set{many: c}
		}
	}
	c := &compiled{patterns: slices.Clone(patterns)}
	for _, p := range patterns {
		c.trie.Insert(p, "", struct{}{})
	}
	p := weak.Make(c)
	slot.Store(&p)
	return Set{many: c}
}

// Match reports whether one of the patterns matches the subject.
func (s Set) Match(subject string) bool {
	if s.excluded != nil && s.excluded.Match(subject) {
		return false
	}
	if s.anyCase != nil && s.anyCase.Match(strings.ToLower(subject)) {
		return true
	}
	if s.many != nil {
		return s.many.trie.root.has(subject) // The trie never changes, so it needs no lock.
	}
	for _, p := range s.few {
		if Match(p, subject) {
			return true
		}
	}
	return false
}
