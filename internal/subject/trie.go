package subject

import (
	"slices"
	"strings"
	"sync"
)

// Trie finds values by subject: each value is stored under a pattern, plainly or as a member of a
// named queue group. One walk over the tokens of a subject finds all; there is no cache of
// results, so a subject that is seen only once (the reply of a request) costs no more than any.
//
// Lists of values are never changed in place once readers may hold them: an insert appends behind
// the length that readers know, a removal makes a new list. A Result therefore stays readable
// after the lock is gone.
//
// Tokens between which no pattern ends or branches share one node (path compression). A pattern therefore adds its own
// bytes and at most three nodes, however many tokens it has.
type Trie[T comparable] struct {
	mu    sync.RWMutex
	root  level[T]
	count int
}

// level is what may follow a given prefix of tokens.
type level[T comparable] struct {
	literal map[string]*node[T]
	star    *node[T]
	tail    *node[T]
}

// node is one token at its place, and the chain of tokens after it. The values and next belong to the end of the chain.
type node[T comparable] struct {
	// chain has a dot before each token, as in ".a.*.b". It never includes the final ">" of a pattern.
	chain  string
	next   *level[T] // nil for ">" and where nothing follows
	plain  []T
	groups []Group[T]
}

// Group is the members of one queue group that a subject reaches.
type Group[T comparable] struct {
	Name    string
	Members []T
}

// Result is what one Match found. Reusing it spares allocations. The lists in it are shared with
// the trie and only read.
type Result[T comparable] struct {
	Plain  [][]T
	Groups []Group[T]
}

// Empty reports whether nothing was found.
func (r *Result[T]) Empty() bool { return len(r.Plain) == 0 && len(r.Groups) == 0 }

// Group returns the members of the named group, nil if it was not found.
func (r *Result[T]) Group(name string) []T {
	for i := range r.Groups {
		if r.Groups[i].Name == name {
			return r.Groups[i].Members
		}
	}
	return nil
}

func (r *Result[T]) reset() {
	clear(r.Plain)
	clear(r.Groups)
	r.Plain = r.Plain[:0]
	r.Groups = r.Groups[:0]
}

// collect adds what a matching node holds. A group name reached through several patterns is one
// group, since it gets one copy of a message in total.
func (r *Result[T]) collect(n *node[T]) {
	if len(n.plain) > 0 {
		r.Plain = append(r.Plain, n.plain)
	}
next:
	for _, g := range n.groups {
		for i := range r.Groups {
			if r.Groups[i].Name == g.Name {
				r.Groups[i].Members = slices.Concat(r.Groups[i].Members, g.Members)
				continue next
			}
		}
		r.Groups = append(r.Groups, g)
	}
}

// Insert stores v under the pattern, in the queue group if that is not empty. The pattern must be
// Valid; the same value may be stored several times and is then found as often.
func (t *Trie[T]) Insert(pattern, queue string, v T) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.count++
	l := &t.root
	for {
		n, rest := l.descend(pattern)
		if rest == "" {
			n.add(queue, v)
			return
		}
		if n.next == nil {
			n.next = &level[T]{}
		}
		l, pattern = n.next, rest[1:]
	}
}

// descend returns the node for the first tokens of the pattern, which it creates or splits if necessary. The rest of
// the pattern is empty or starts with a dot.
func (l *level[T]) descend(pattern string) (n *node[T], rest string) {
	tok, _, more := strings.Cut(pattern, ".")
	rest = pattern[len(tok):]
	chain := strings.TrimSuffix(rest, "."+tail)
	if n = l.find(tok, more); n == nil {
		n = &node[T]{chain: strings.Clone(chain)}
		l.attach(tok, more, n)
	} else if shared := sharedTokens(n.chain, chain); shared < len(n.chain) {
		n.split(shared)
	}
	return n, rest[len(n.chain):]
}

func (l *level[T]) attach(tok string, more bool, n *node[T]) {
	switch {
	case tok == star:
		l.star = n
	case tok == tail && !more:
		l.tail = n
	default:
		if l.literal == nil {
			l.literal = make(map[string]*node[T])
		}
		l.literal[strings.Clone(tok)] = n // A key must not pin the whole pattern.
	}
}

// split ends the chain after its first bytes, and moves the remainder to a new child.
func (n *node[T]) split(bytes int) {
	child := *n
	var tok string
	tok, child.chain = cutChain(n.chain[bytes:])
	*n = node[T]{chain: strings.Clone(n.chain[:bytes]), next: &level[T]{}} // It must not pin the child's tokens.
	n.next.attach(tok, true, &child)
}

// merge undoes a split if the node has no values and a single child.
func (n *node[T]) merge() {
	l := n.next
	if l == nil || n.holds() || l.tail != nil || len(l.literal) > 1 || len(l.literal) == 1 && l.star != nil {
		return
	}
	tok, child := star, l.star
	for t, c := range l.literal { // order: there is at most one
		tok, child = t, c
	}
	child.chain = n.chain + "." + tok + child.chain
	*n = *child
}

func (n *node[T]) add(queue string, v T) {
	if queue == "" {
		n.plain = append(n.plain, v)
		return
	}
	for i := range n.groups {
		if n.groups[i].Name == queue {
			n.groups[i].Members = append(n.groups[i].Members, v)
			return
		}
	}
	n.groups = append(n.groups, Group[T]{Name: queue, Members: []T{v}})
}

// Remove takes one v stored under the pattern and queue away and reports whether there was one.
func (t *Trie[T]) Remove(pattern, queue string, v T) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.root.remove(pattern, queue, v) {
		return false
	}
	t.count--
	return true
}

func (l *level[T]) remove(pattern, queue string, v T) bool {
	tok, _, more := strings.Cut(pattern, ".")
	n, rest := l.find(tok, more), pattern[len(tok):]
	if n == nil || !hasTokens(rest, n.chain) {
		return false
	}
	if rest = rest[len(n.chain):]; rest != "" {
		if n.next == nil || !n.next.remove(rest[1:], queue, v) {
			return false
		}
		if n.next.empty() {
			n.next = nil
		}
	} else if !n.drop(queue, v) {
		return false
	}
	if n.empty() {
		l.prune(tok, n)
	}
	n.merge()
	return true
}

func (l *level[T]) find(tok string, more bool) *node[T] {
	switch {
	case tok == star:
		return l.star
	case tok == tail && !more:
		return l.tail
	}
	return l.literal[tok]
}

func (l *level[T]) prune(tok string, n *node[T]) {
	switch n {
	case l.star:
		l.star = nil
	case l.tail:
		l.tail = nil
	default:
		delete(l.literal, tok)
	}
}

func (l *level[T]) empty() bool { return len(l.literal) == 0 && l.star == nil && l.tail == nil }

func (n *node[T]) empty() bool { return !n.holds() && n.next == nil }

func (n *node[T]) drop(queue string, v T) bool {
	if queue == "" {
		kept, ok := without(n.plain, v)
		n.plain = kept
		return ok
	}
	for i := range n.groups {
		if n.groups[i].Name != queue {
			continue
		}
		kept, ok := without(n.groups[i].Members, v)
		n.groups[i].Members = kept
		if len(kept) == 0 {
			n.groups = slices.Delete(n.groups, i, i+1)
		}
		return ok
	}
	return false
}

// without returns a new list that lacks the first v; the old one may be in the hands of readers.
func without[T comparable](list []T, v T) ([]T, bool) {
	i := slices.Index(list, v)
	if i < 0 {
		return list, false
	}
	if len(list) == 1 {
		return nil, true
	}
	kept := make([]T, 0, len(list)-1)
	kept = append(kept, list[:i]...)
	return append(kept, list[i+1:]...), true
}

// Len is the number of values stored.
func (t *Trie[T]) Len() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.count
}

// Match fills r with all values whose pattern matches the subject, taken literally token by token.
func (t *Trie[T]) Match(subject string, r *Result[T]) {
	r.reset()
	t.mu.RLock()
	t.root.match(subject, r)
	t.mu.RUnlock()
}

func (l *level[T]) match(subject string, r *Result[T]) {
	for {
		if l.tail != nil {
			r.collect(l.tail)
		}
		i := strings.IndexByte(subject, sep)
		if i < 0 {
			if l.star != nil && l.star.chain == "" {
				r.collect(l.star)
			}
			if n := l.literal[subject]; n != nil && n.chain == "" {
				r.collect(n)
			}
			return
		}
		if n := l.star; n != nil {
			switch rest, ok := matchChain(n.chain, subject[i:]); {
			case !ok:
			case rest == "":
				r.collect(n)
			case n.next != nil:
				n.next.match(rest[1:], r)
			}
		}
		n, rest := l.literal[subject[:i]], subject[i:]
		if n == nil {
			return
		}
		if n.chain != "" {
			var ok bool
			if rest, ok = matchChain(n.chain, rest); !ok {
				return
			}
			if rest == "" {
				r.collect(n)
				return
			}
		}
		if n.next == nil {
			return
		}
		l, subject = n.next, rest[1:]
	}
}

// Has reports whether any value is stored under a pattern that matches the subject.
func (t *Trie[T]) Has(subject string) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.root.has(subject)
}

func (l *level[T]) has(subject string) bool {
	for {
		if l.tail != nil {
			return true
		}
		i := strings.IndexByte(subject, sep)
		if i < 0 {
			i = len(subject)
		}
		if n := l.star; n != nil {
			rest, ok := matchChain(n.chain, subject[i:])
			if ok && (rest == "" && n.holds() || rest != "" && n.next != nil && n.next.has(rest[1:])) {
				return true
			}
		}
		n, rest := l.literal[subject[:i]], subject[i:]
		if n == nil {
			return false
		}
		if n.chain != "" {
			var ok bool
			if rest, ok = matchChain(n.chain, rest); !ok {
				return false
			}
		}
		if rest == "" || n.next == nil {
			return rest == "" && n.holds()
		}
		l, subject = n.next, rest[1:]
	}
}

func (n *node[T]) holds() bool { return len(n.plain) > 0 || len(n.groups) > 0 }

// Overlapping calls fn with every value whose pattern overlaps the given one, in no order,
// under the read lock: fn must not call the trie.
func (t *Trie[T]) Overlapping(pattern string, fn func(v T)) { t.OverlappingWithin(nil, pattern, fn) }

// OverlappingWithin is Overlapping that stops when the budget is exhausted. Replicated verdicts depend on the number of
// steps, so each token of a chain costs as much as a level with one child.
func (t *Trie[T]) OverlappingWithin(b *Budget, pattern string, fn func(v T)) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.root.overlapping(b, pattern, fn)
}

func (l *level[T]) overlapping(b *Budget, pattern string, fn func(T)) {
	tok, _, more := strings.Cut(pattern, ".")
	if !b.Spend(1 + len(tok)/bytesPerStep) {
		return
	}
	if tok == tail && !more {
		l.each(b, fn)
		return
	}
	if l.tail != nil {
		l.tail.values(fn)
	}
	rest := pattern[len(tok):]
	l.star.overlapping(b, rest, fn)
	if tok != star {
		l.literal[tok].overlapping(b, rest, fn)
		return
	}
	if !b.Spend(len(l.literal)) {
		return
	}
	for _, n := range l.literal { // order: none is promised
		n.overlapping(b, rest, fn)
	}
}

// overlapping continues a search after the node's first token. rest is empty or starts with a dot. n may be nil.
func (n *node[T]) overlapping(b *Budget, rest string, fn func(T)) {
	if n == nil {
		return
	}
	for chain := n.chain; chain != ""; {
		if rest == "" {
			return
		}
		var tok string
		if tok, rest = cutChain(rest); !b.Spend(1 + len(tok)/bytesPerStep) {
			return
		}
		if tok == tail && rest == "" {
			n.each(b, chain, fn)
			return
		}
		var own string
		own, chain = cutChain(chain)
		if own != star && (tok == star && !b.Spend(1) || tok != star && tok != own) {
			return
		}
	}
	switch {
	case rest == "":
		n.values(fn)
	case n.next != nil:
		n.next.overlapping(b, rest[1:], fn)
	}
}

// Each calls fn with every value, in no order, under the read lock: fn must not call the trie.
func (t *Trie[T]) Each(fn func(v T)) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.root.each(nil, fn)
}

func (l *level[T]) each(b *Budget, fn func(T)) {
	if !b.Spend(1 + len(l.literal)) {
		return
	}
	for _, n := range [...]*node[T]{l.star, l.tail} {
		if n != nil {
			n.each(b, n.chain, fn)
		}
	}
	for _, n := range l.literal { // order: none is promised
		n.each(b, n.chain, fn)
	}
}

// each visits the values of the node and its descendants. chain is the part of its chain that is not yet paid for.
func (n *node[T]) each(b *Budget, chain string, fn func(T)) {
	for b != nil && chain != "" {
		var tok string
		steps := 2
		if tok, chain = cutChain(chain); tok == star {
			steps = 1
		}
		if !b.Spend(steps) {
			return
		}
	}
	n.values(fn)
	if n.next != nil {
		n.next.each(b, fn)
	}
}

func (n *node[T]) values(fn func(T)) {
	for _, v := range n.plain {
		fn(v)
	}
	for _, g := range n.groups {
		for _, v := range g.Members {
			fn(v)
		}
	}
}
