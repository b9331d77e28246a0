package subject

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/effort"
)

// naiveSteps returns the steps that a search for the pattern costs in a trie with one level for each token. Released
// servers count this way, and replicated verdicts depend on the count.
func naiveSteps(patterns [][]string, pattern []string) int {
	children, literals := map[string][][]string{}, 0
	for _, p := range patterns {
		if len(p) == 1 && p[0] == tail {
			continue
		}
		below, known := children[p[0]]
		if !known && p[0] != star {
			literals++
		}
		if len(p) > 1 {
			below = append(below, p[1:])
		}
		children[p[0]] = below
	}
	all := pattern == nil || len(pattern) == 1 && pattern[0] == tail
	steps := 0
	if pattern != nil {
		steps = 1 + len(pattern[0])/bytesPerStep
	}
	if all {
		steps += 1 + literals
	} else if pattern[0] == star {
		steps += literals
	}
	for tok, below := range children {
		switch {
		case len(below) == 0:
		case all:
			steps += naiveSteps(below, nil)
		case len(pattern) > 1 && (tok == star || pattern[0] == star || tok == pattern[0]):
			steps += naiveSteps(below, pattern[1:])
		}
	}
	return steps
}

func countNodes[T comparable](l *level[T]) (nodes int) {
	if l == nil {
		return 0
	}
	for _, n := range l.literal {
		nodes += 1 + countNodes(n.next)
	}
	for _, n := range []*node[T]{l.star, l.tail} {
		if n != nil {
			nodes += 1 + countNodes(n.next)
		}
	}
	return nodes
}

// The patterns are variations of one deep subject, so that chains split and merge at every depth.
func TestDeepTrieEqualsNaiveMatcher(t *testing.T) {
	for seed := range effort.Pick[uint64](18, 60) {
		r := rand.New(rand.NewPCG(seed, 7))
		alphabet := []string{"a", "ab", "b", "*", "*", "*a", strings.Repeat("long", 9), "", ">"}[:7+seed%3] // The last two are invalid.
		base := make([]string, 2+r.IntN(60))
		for i := range base {
			base[i] = alphabet[r.IntN(len(alphabet))]
		}
		vary := func() string {
			tokens := slices.Clone(base[:len(base)-r.IntN(2)*r.IntN(len(base))])
			for range r.IntN(3) {
				tokens[r.IntN(len(tokens))] = alphabet[r.IntN(len(alphabet))]
			}
			if r.IntN(5) == 0 {
				tokens[len(tokens)-1] = tail
			}
			return strings.Join(tokens, ".")
		}
		var trie Trie[*stored]
		var model []*stored
		for range 300 {
			if i := r.IntN(24); i < len(model) {
				s := model[i]
				if other := vary(); other != s.pattern && trie.Remove(other, s.queue, s) || !trie.Remove(s.pattern, s.queue, s) {
					t.Fatalf("seed %d: removing %v", seed, *s)
				}
				model = slices.Delete(model, i, i+1)
			} else {
				s := &stored{pattern: vary(), queue: []string{"", "q"}[r.IntN(2)]}
				trie.Insert(s.pattern, s.queue, s)
				model = append(model, s)
			}
			checkAgainst(t, &trie, model, vary())
		}
	}
}

func checkAgainst(t *testing.T, trie *Trie[*stored], model []*stored, query string) {
	t.Helper()
	name := func(s *stored) string { return fmt.Sprintf("%s %s %p", s.queue, s.pattern, s) }
	var matching, overlapping, got []string
	var tokens [][]string
	var fresh Trie[*stored]
	for _, s := range model {
		if Match(s.pattern, query) {
			matching = append(matching, name(s))
		}
		if Overlap(s.pattern, query) {
			overlapping = append(overlapping, name(s))
		}
		tokens = append(tokens, strings.Split(s.pattern, "."))
		fresh.Insert(s.pattern, s.queue, s)
	}
	compare(t, "match "+query, found(trie, query), matching)
	if trie.Has(query) != (len(matching) > 0) {
		t.Fatalf("Has(%s) is wrong", query)
	}
	const steps = 1 << 30
	b := NewBudget(steps)
	trie.OverlappingWithin(b, query, func(s *stored) { got = append(got, name(s)) })
	compare(t, "overlap "+query, got, overlapping)
	if want := naiveSteps(tokens, strings.Split(query, ".")); steps-b.left != want {
		t.Fatalf("%s in %v: %d steps, want %d", query, tokens, steps-b.left, want)
	}
	if n := countNodes(&trie.root); n != countNodes(&fresh.root) || n > 3*len(model) {
		t.Fatalf("%d nodes for %d patterns; a new trie has %d", n, len(model), countNodes(&fresh.root))
	}
}

func TestDeepSubjectsNeedLittleMemory(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	var patterns []string
	size := 0
	for i := range 260 {
		p := fmt.Appendf(nil, "s%d", i)
		for range 1900 {
			p = append(p, sep, "*abcdefghijklmnopqrstuvwxyz0123456789"[r.IntN(37)])
		}
		patterns, size = append(patterns, string(p)), size+len(p)
	}
	check := func(name string, factorMax int, build func() any) {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		built := build()
		runtime.GC()
		runtime.ReadMemStats(&after)
		runtime.KeepAlive(built)
		if used := int(after.HeapAlloc) - int(before.HeapAlloc); used > factorMax*size {
			t.Errorf("%s: %d bytes for subjects of %d bytes", name, used, size)
		}
	}
	check("set", 2, func() any { return NewSet(patterns) })
	check("list", 2, func() any { return NewList(patterns) })
	check("indexed list", 12, func() any {
		l := NewList(patterns)
		l.index()
		return l
	})
}
