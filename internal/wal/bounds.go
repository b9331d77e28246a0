package wal

// Bounds caches a group's first index, last index and latest term, because Raft asks for them about fifty times per
// put. It takes a lock only after the group has changed. It is not safe for concurrent use.
type Bounds struct {
	l  *Log
	id GroupID

	g                 *group // nil if the log does not have the group
	version, rewrites uint64 // g's counters when the fields below were cached
	first, last       uint64
	termFrom, term    uint64 // the entries from termFrom to last have this term
}

// Bounds returns the Bounds of a group, which need not exist yet.
func (l *Log) Bounds(id GroupID) Bounds { return Bounds{l: l, id: id} }

// Range returns State.First and State.Last.
func (b *Bounds) Range() (first, last uint64) {
	if b.g == nil || b.g.version.Load() != b.version {
		b.refresh()
	}
	return b.first, b.last
}

// Term is like Log.Term, but answers from the cache if it can.
func (b *Bounds) Term(index uint64) (uint64, error) {
	if first, last := b.Range(); b.g != nil && max(first-1, b.termFrom) <= index && index <= last {
		return b.term, nil
	}
	return b.l.Term(b.id, index)
}

func (b *Bounds) refresh() {
	if b.g != nil && b.read(b.g) {
		return
	}
	*b = Bounds{l: b.l, id: b.id, first: 1}
	if g := b.l.group(b.id); g != nil {
		b.read(g)
	}
}

// read copies the bounds of g, and reports whether g is still in the log.
func (b *Bounds) read(g *group) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.removed {
		return false
	}
	// Terms never decrease. If entries were only appended and the last term is unchanged, the cached range still has
	// that term and now ends at the new last index. Otherwise start a new range.
	if term := g.termLocked(g.last); b.g == nil || term != b.term || g.rewrites != b.rewrites {
		b.termFrom, b.term = g.last, term
	}
	b.g, b.version, b.rewrites, b.first, b.last = g, g.version.Load(), g.rewrites, g.start.Index+1, g.last
	return true
}
