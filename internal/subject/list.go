package subject

import (
	"hash/maphash"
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

	tokens  int       // in all patterns
	cells   cellIndex // built on demand
	indexed int       // the number of patterns in cells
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

// cellIndex finds the patterns that have a cell. It is a hash table that stores no keys, so that it needs only about 20
// bytes per token. Cells with the same hash share a set, so the caller must verify each pattern that it finds.
type cellIndex struct {
	heads []int32 // by hash, the newest block of a set; 0 if the set is empty
	// tails is heads for cellTail, by position. It is exact, because a search reads it at every position, and false
	// candidates would accumulate.
	tails  map[int]int32
	blocks []block // blocks[0] is unused
}

// block is a word of a sparse bit set. Bit i stands for the pattern at 64*index + i.
type block struct {
	bits     uint64
	index    int32
	previous int32 // the set's next older block, or 0
}

// cellSeed is random, so that a client cannot choose tokens that collide. Results do not depend on it.
var cellSeed = maphash.MakeSeed()

func (x *cellIndex) slot(c cell) *int32 {
	return &x.heads[maphash.Comparable(cellSeed, c)%uint64(len(x.heads))]
}

// mark adds a pattern, given by its position in the list, to the set of patterns that have the property c. Positions
// must not decrease between calls.
func (x *cellIndex) mark(c cell, pattern int) {
	if c.kind == cellTail {
		x.tails[c.position] = x.add(x.tails[c.position], pattern)
		return
	}
	head := x.slot(c)
	*head = x.add(*head, pattern)
}

// add adds a pattern to a set and returns the set's newest block.
func (x *cellIndex) add(head int32, pattern int) int32 {
	index := int32(pattern / 64)
	if head == 0 || x.blocks[head].index != index {
		x.blocks = append(x.blocks, block{index: index, previous: head})
		head = int32(len(x.blocks) - 1)
	}
	x.blocks[head].bits |= 1 << (pattern % 64)
	return head
}

// filter copies the patterns that may have the cell from one bit set to another, and reports whether there were any.
func (x *cellIndex) filter(c cell, from, to []uint64) bool {
	var head int32
	if c.kind == cellTail {
		head = x.tails[c.position]
	} else {
		head = *x.slot(c)
	}
	var kept uint64
	for ; head != 0; head = x.blocks[head].previous {
		b := &x.blocks[head]
		to[b.index] |= from[b.index] & b.bits
		kept |= from[b.index] & b.bits
	}
	return kept != 0
}

// relation is how the patterns that a search finds relate to the given one.
type relation uint8

const (
	overlaps relation = iota
	contains
	containedIn
)

// holds reports whether a pattern of the list has the relation to the given one.
func (r relation) holds(listed, given string) bool {
	switch r {
	case contains:
		return Subset(given, listed)
	case containedIn:
		return Subset(listed, given)
	}
	return Overlap(listed, given)
}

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
	l.tokens += 1 + strings.Count(pattern, ".")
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

// index adds the newest patterns to the cell index. It rebuilds an index that has become too small.
func (l *List) index() {
	if l.tokens >= len(l.cells.heads) {
		l.cells = cellIndex{heads: make([]int32, 2*l.tokens+1), tails: make(map[int]int32), blocks: append(l.cells.blocks[:0], block{})}
		l.indexed = 0
	}
	for ; l.indexed < len(l.patterns); l.indexed++ {
		for position, rest, more := 0, l.patterns[l.indexed], true; more; position++ {
			var token string
			token, rest, more = strings.Cut(rest, ".")
			c := cellOf(position, token, more)
			l.cells.mark(c, l.indexed)
			l.cells.mark(cell{position: position, kind: cellAny}, l.indexed)
			if !more && c.kind != cellTail {
				l.cells.mark(cell{position: position, kind: cellLast}, l.indexed)
			}
		}
	}
}

// search returns the position of the first pattern that has the relation to the given one, or -1.
func (l *List) search(pattern string, r relation) int {
	for index, word := range l.candidates(pattern, r) {
		for ; word != 0; word &= word - 1 {
			l.steps++
			if i := 64*index + bits.TrailingZeros64(word); r.holds(l.patterns[i], pattern) {
				return i
			}
		}
	}
	return -1
}

// candidates returns a bit set of the patterns that have the relation to the given one, and of a few others. The set is
// valid until the next call.
func (l *List) candidates(pattern string, r relation) []uint64 {
	l.index()
	words := (len(l.patterns) + 63) / 64
	if len(l.scratch) < 3*words {
		l.scratch = make([]uint64, 6*words)
	}
	alive, next := l.scratch[:words], l.scratch[words:2*words] // the patterns that fit the tokens so far
	for i := range alive {
		alive[i] = ^uint64(0)
	}
	found := l.scratch[2*words : 3*words]
	clear(found)
	for position, more := 0, true; more; position++ {
		l.steps += words
		var token string
		token, pattern, more = strings.Cut(pattern, ".")
		c := cellOf(position, token, more)
		if r != containedIn {
			l.cells.filter(cell{position: position, kind: cellTail}, alive, found)
		}
		switch {
		case c.kind == cellTail:
			if r != contains {
				l.cells.filter(cell{position: position, kind: cellAny}, alive, found)
			}
			return found
		case c.kind == cellStar && r != contains: // Every token fits. A pattern that has ended has no later cells.
		default:
			clear(next)
			kept := l.cells.filter(c, alive, next)
			if c.kind == cellLiteral && r != containedIn {
				kept = l.cells.filter(cell{position: position, kind: cellStar}, alive, next) || kept
			}
			if !kept {
				return found
			}
			alive, next = next, alive
		}
		if !more {
			l.cells.filter(cell{position: position, kind: cellLast}, alive, found)
		}
	}
	return found
}
