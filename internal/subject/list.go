package subject

import (
	"math/bits"
	"strings"
)

// List compares a pattern with many others without trying each one. The zero value is an empty list. It is not safe for
// concurrent use.
//
// A trie answers most questions in a few steps, but it must visit every branch under a wildcard: "a.*.x" visits all of
// "a.1.*.y", "a.2.*.y" and so on. When the trie takes too long, the list uses an index of the tokens at each position
// instead, which compares 64 patterns in one step.
type List struct {
	patterns []string
	trie     Trie[int]

	columns map[cell][]block // the patterns that have each cell; built on demand
	indexed int              // the number of patterns in columns
	scratch []uint64

	steps int // the work done so far, for tests
}

// cell is a property that a pattern has at one token position.
type cell struct {
	position int
	kind     cellKind
	token    string // of a cellLiteral
}

type cellKind uint8

const (
	cellLiteral cellKind = iota
	cellStar
	cellTail
	cellAny  // any token
	cellLast // the last token, unless it is ">"
)

// block is a word of a sparse bit set. Bit i stands for the pattern at 64*index + i.
type block struct {
	index int
	bits  uint64
}

// relation is how the patterns that a search finds relate to the given one.
type relation uint8

const (
	overlaps relation = iota
	contains
	containedIn
)

// NewList returns a list of the patterns.
func NewList(patterns []string) *List {
	l := new(List)
	for _, p := range patterns {
		l.Add(p)
	}
	return l
}

// Add appends a pattern.
func (l *List) Add(pattern string) {
	l.trie.Insert(pattern, "", len(l.patterns))
	l.patterns = append(l.patterns, pattern)
}

// FirstOverlap returns the position of the first pattern that overlaps the given one, or -1.
func (l *List) FirstOverlap(pattern string) int {
	first := -1
	if l.walk(pattern, func(i int) { first = lower(first, i) }) {
		return first
	}
	return l.search(pattern, overlaps)
}

// Overlaps reports whether some subject matches both the pattern and the list.
func (l *List) Overlaps(pattern string) bool { return l.FirstOverlap(pattern) >= 0 }

// Nests reports whether the pattern contains one of the list, or is contained in one.
func (l *List) Nests(pattern string) (found bool) {
	complete := l.walk(pattern, func(i int) {
		found = found || Subset(pattern, l.patterns[i]) || Subset(l.patterns[i], pattern)
	})
	return found || !complete && (l.search(pattern, contains) >= 0 || l.search(pattern, containedIn) >= 0)
}

// lower returns the lower of two positions. first is -1 if there is none yet.
func lower(first, i int) int {
	if first < 0 || i < first {
		return i
	}
	return first
}

// walk calls fn with the position of each overlapping pattern. It returns false if it gave up.
func (l *List) walk(pattern string, fn func(int)) (complete bool) {
	steps := 16 + 2*len(pattern)
	b := Budget{left: steps}
	l.trie.root.overlapping(&b, pattern, func(i int) {
		if b.Spend(1) {
			fn(i)
		}
	})
	l.steps += steps - max(b.left, 0)
	return !b.Exhausted()
}

func cellOf(position int, token string, more bool) cell {
	switch {
	case token == star:
		return cell{position: position, kind: cellStar}
	case token == tail && !more:
		return cell{position: position, kind: cellTail}
	}
	return cell{position: position, token: token}
}

// index adds the newest patterns to the columns.
func (l *List) index() {
	if l.columns == nil {
		l.columns = make(map[cell][]block)
	}
	for ; l.indexed < len(l.patterns); l.indexed++ {
		for position, rest, more := 0, l.patterns[l.indexed], true; more; position++ {
			var token string
			token, rest, more = strings.Cut(rest, ".")
			c := cellOf(position, token, more)
			l.mark(c)
			l.mark(cell{position: position, kind: cellAny})
			if !more && c.kind != cellTail {
				l.mark(cell{position: position, kind: cellLast})
			}
		}
	}
}

// mark records that the pattern at l.indexed has the cell.
func (l *List) mark(c cell) {
	set, index, bit := l.columns[c], l.indexed/64, uint64(1)<<(l.indexed%64)
	if n := len(set); n > 0 && set[n-1].index == index {
		set[n-1].bits |= bit
		return
	}
	l.columns[c] = append(set, block{index, bit})
}

// search returns the position of the first pattern that has the relation to the given one, or -1.
func (l *List) search(pattern string, r relation) int {
	l.index()
	words := (len(l.patterns) + 63) / 64
	if len(l.scratch) < 2*words {
		l.scratch = make([]uint64, 4*words)
	}
	alive, next := l.scratch[:words], l.scratch[words:2*words] // the patterns that fit the tokens so far
	for i := range alive {
		alive[i] = ^uint64(0)
	}
	first := -1
	accept := func(position int, kind cellKind) {
		for _, b := range l.columns[cell{position: position, kind: kind}] {
			if found := alive[b.index] & b.bits; found != 0 {
				first = lower(first, 64*b.index+bits.TrailingZeros64(found))
				return
			}
		}
	}
	keep := func(c cell) (kept uint64) {
		for _, b := range l.columns[c] {
			found := alive[b.index] & b.bits
			next[b.index] |= found
			kept |= found
		}
		return kept
	}
	for position, more := 0, true; more; position++ {
		l.steps += words
		var token string
		token, pattern, more = strings.Cut(pattern, ".")
		c := cellOf(position, token, more)
		if r != containedIn {
			accept(position, cellTail)
		}
		switch {
		case c.kind == cellTail:
			if r != contains {
				accept(position, cellAny)
			}
			return first
		case c.kind == cellStar && r != contains: // Every token fits. A pattern that has ended has no later cells.
		default:
			clear(next)
			kept := keep(c)
			if c.kind == cellLiteral && r != containedIn {
				kept |= keep(cell{position: position, kind: cellStar})
			}
			if kept == 0 {
				return first
			}
			alive, next = next, alive
		}
		if !more {
			accept(position, cellLast)
		}
	}
	return first
}
