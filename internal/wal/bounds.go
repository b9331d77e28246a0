package wal

// Bounds answers Raft's look-ups of a group's first index, last index and recent terms, of which one put causes about
// fifty. It takes a lock only after the group has changed. It is not safe for concurrent use.
type Bounds struct {
	l  *Log
	id GroupID

	g                 *group // nil if the log does not have the group
	version, rewrites uint64 // of g when the fields below were read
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

// Term is Log.Term.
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
	// Terms never decrease, so as long as entries were only appended, an equal last term extends the known range.
	if term := g.termLocked(g.last); b.g == nil || term != b.term || g.rewrites != b.rewrites {
		b.termFrom, b.term = g.last, term
	}
	b.g, b.version, b.rewrites, b.first, b.last = g, g.version.Load(), g.rewrites, g.start.Index+1, g.last
	return true
}
