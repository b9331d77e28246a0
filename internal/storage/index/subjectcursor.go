package index

import "github.com/cleatkv/cleat/internal/storage"

// subjectCursor iterates over the subjects of a tree. The tree must not change while the cursor is in use.
type subjectCursor struct {
	seqs *seqTree
	path [maxHeight]struct {
		n *subjectInner
		i int
	}
	depth int
	leaf  *subjectLeaf
	row   int
	steps int // since the last Seek; a long walk is likely to continue
	buf   []byte
}

func (t *subjectTree) cursor(seqs *seqTree) *subjectCursor {
	c := &subjectCursor{seqs: seqs}
	c.path[0].n = t.root
	return c
}

// Seek moves to the first subject that is not below key.
func (c *subjectCursor) Seek(key string) bool {
	c.depth, c.steps = 0, 0
	n := c.path[0].n
	if n.n == 0 {
		return false
	}
	for {
		i := n.child(key)
		c.path[c.depth].n, c.path[c.depth].i = n, i
		if n.bottom {
			c.leaf = n.kids[i].leaf
			break
		}
		n = n.kids[i].inner
		c.depth++
	}
	c.row, _ = c.leaf.find(key, c.seqs)
	if c.row == c.leaf.len() {
		c.row--
		return c.Next()
	}
	c.load()
	return true
}

func (c *subjectCursor) Next() bool {
	c.row++
	c.steps++
	if c.row == c.leaf.len() && !c.turn() {
		return false
	}
	c.load()
	return true
}

// turn moves to the first row of the next leaf.
func (c *subjectCursor) turn() bool {
	for d := c.depth; d >= 0; d-- {
		s := &c.path[d]
		if s.i+1 == s.n.n {
			continue
		}
		s.i++
		for n := s.n; !n.bottom; d++ {
			n = n.kids[c.path[d].i].inner
			c.path[d+1].n, c.path[d+1].i = n, 0
		}
		c.leaf = c.path[c.depth].n.kids[c.path[c.depth].i].leaf
		c.row = 0
		return true
	}
	return false
}

func (c *subjectCursor) load() {
	if c.row%prefetchLanes == 0 && c.steps >= prefetchLanes/2 {
		var seqs [prefetchLanes]uint64
		n := min(prefetchLanes, c.leaf.len()-c.row)
		for i := range n {
			seqs[i] = c.leaf.get(c.row+i, colLast)
		}
		c.seqs.prefetch(seqs[:n])
	}
	c.buf = c.seqs.appendSubject(c.buf[:0], c.leaf.get(c.row, colLast))
}

// Key returns the current subject, which is valid until the cursor moves.
func (c *subjectCursor) Key() string { return bytesAsString(c.buf) }

func (c *subjectCursor) State() storage.SubjectState { return c.leaf.state(c.row) }
