package index

import (
	"slices"

	"github.com/cleatkv/cleat/internal/fields"
)

// The leaves of both trees go to disk as they are, so that they are read back without being built
// again:
//
//	seqs 6:     repeated: prefix uv | table | text uv ...
//	subjects 7: repeated: low uv ... | prefix uv ... | table | histories
//	table:      rows uv | column offsets 8 | bases uv x 7 | packed rows ... (as in memory, without padding)
//	histories:  0, or 1 and for each row: sequences uv, each uv less the one before
//
// All leaves of sequences come first, in order, then those of subjects. low is a string that is
// above all subjects of the leaf before and not above those of this one.

// EncodeBase emits everything.
func (x *Index) EncodeBase(emit Emit) error {
	f := framer{kind: FrameSeqs, emit: emit}
	f.seqs(x.seqs.root)
	f.flush()
	f.kind = FrameSubjects
	f.subjects(x.subjects.root, "")
	f.flush()
	if f.err != nil {
		return f.err
	}
	return x.EncodeAux(0, emit)
}

func (f *framer) seqs(n *seqInner) {
	for i := 0; i < n.n && f.err == nil; i++ {
		if !n.bottom {
			f.seqs(n.inners[i])
			continue
		}
		f.full()
		l := n.leaves[i]
		f.uvarint(uint64(l.prefix))
		f.table(&l.table)
		f.bytes(l.text)
	}
}

// subjects emits the leaves below n, whose own low is given: that of its first child does not
// count.
func (f *framer) subjects(n *subjectInner, low string) {
	for i := 0; i < n.n && f.err == nil; i++ {
		k := &n.kids[i]
		if i > 0 {
			low = k.low
		}
		if !n.bottom {
			f.subjects(k.inner, low)
			continue
		}
		f.full()
		f.bytes([]byte(low))
		f.bytes([]byte(k.leaf.prefix))
		f.table(&k.leaf.table)
		f.histories(k.leaf.all)
	}
}

func (f *framer) table(t *table) {
	f.uvarint(uint64(t.n))
	f.buf = append(f.buf, t.off[:]...)
	for _, b := range t.base {
		f.uvarint(b)
	}
	f.buf = append(f.buf, t.rows[:t.len()*t.rowBytes()]...)
}

func (f *framer) histories(all []history) {
	if all == nil {
		f.uvarint(0)
		return
	}
	f.uvarint(1)
	for i := range all {
		n, last := 0, uint64(0)
		all[i].ascend(0, func(uint64) bool { n++; return true })
		f.uvarint(uint64(n))
		all[i].ascend(0, func(seq uint64) bool {
			f.uvarint(seq - last)
			last = seq
			return true
		})
	}
}

// table decodes a table of at most most rows.
func (d *reader) table(most int) (t table) {
	n := d.Uvarint()
	copy(t.off[:], d.Take(uint64(len(t.off))))
	for c := range t.base {
		t.base[c] = d.Uvarint()
	}
	if t.off[0] != 0 || !slices.IsSorted(t.off[:]) || n == 0 || n > uint64(most) {
		d.Bad = true
	}
	for c := range t.base {
		if t.width(c) > 8 {
			d.Bad = true
		}
	}
	rows := d.Take(n * uint64(t.rowBytes()))
	if d.Bad {
		return t
	}
	t.n = uint16(n)
	padded := make([]byte, len(rows)+tablePad)
	copy(padded, rows) // Right after make, so only the padding is cleared.
	t.rows = padded
	return t
}

// Loader builds an index from the frames of a base and of deltas to it.
type Loader struct {
	x      *Index
	leaves []*seqLeaf
	parts  []part // leaves of subjects
	built  bool
	owner  uint64
}

// NewLoader returns a loader that has read nothing.
func NewLoader() *Loader {
	x := New()
	return &Loader{x: x, owner: x.seqs.owner}
}

// Leaves is a decoded frame of a base.
type Leaves struct {
	owner    uint64
	seqs     []*seqLeaf
	subjects []part
	bytes    uint64 // of the messages in seqs
	expiring []expiry
}

// HasLeaves reports whether Decode accepts frames of this kind.
func HasLeaves(kind byte) bool { return kind == FrameSeqs || kind == FrameSubjects }

// Frame takes one frame. After an error nothing can be done with the loader.
func (l *Loader) Frame(kind byte, payload []byte) error {
	if !HasLeaves(kind) {
		l.build()
		return l.x.decode(kind, payload)
	}
	leaves, err := l.Decode(kind, payload)
	if err != nil {
		return err
	}
	return l.Add(leaves)
}

// Decode does most of the work of Frame for a frame with leaves. It does not keep payload or change the loader, so it may
// run concurrently with any method.
func (l *Loader) Decode(kind byte, payload []byte) (*Leaves, error) {
	f, d := &Leaves{owner: l.owner}, reader{Reader: fields.Reader{B: payload}}
	for len(d.B) > 0 {
		if kind == FrameSeqs {
			f.seqLeaf(&d)
		} else {
			f.subjectLeaf(&d)
		}
		if d.Bad {
			return nil, errFrame
		}
	}
	return f, nil
}

// Add takes a decoded frame. Frames must be added in the order in which they were emitted.
func (l *Loader) Add(f *Leaves) error {
	if l.built {
		return errFrame
	}
	x := l.x
	for _, leaf := range f.seqs {
		if leaf.get(0, colSeq) <= x.lastSeq {
			return errFrame
		}
		x.lastSeq, x.lastTime = leaf.get(leaf.len()-1, colSeq), leaf.time(leaf.len()-1)
	}
	for _, p := range f.subjects {
		if len(l.parts) > 0 && p.low <= l.parts[len(l.parts)-1].low {
			return errFrame
		}
		l.parts = append(l.parts, p)
	}
	for _, e := range f.expiring {
		x.expiring().Set(e)
	}
	x.bytes += f.bytes
	l.leaves = append(l.leaves, f.seqs...)
	return nil
}

// Index returns the index once all frames are in, and the number of live bytes in each block. The
// last sequence and time are not in the frames: they are to be set, and the position.
func (l *Loader) Index() (*Index, map[uint32]int64) {
	l.build()
	uses := make(map[uint32]int64)
	l.x.seqs.root.addUses(uses)
	return l.x, uses
}

// addUses adds the sizes of the entries below n to uses, by block number.
func (n *seqInner) addUses(uses map[uint32]int64) {
	for i := range n.n {
		if !n.bottom {
			n.inners[i].addUses(uses)
			continue
		}
		l := n.leaves[i]
		if least := l.base[colLoc]; l.width(colLoc) < 4 && least>>32 == (least+widthMask[l.width(colLoc)])>>32 {
			uses[uint32(least>>32)] += int64(l.sum(colLen)) // The column cannot hold a place in another block.
			continue
		}
		for row := 0; row < l.len(); {
			block, bytes := l.get(row, colLoc)>>32, uint64(0) // Neighbors are mostly in one block.
			for ; row < l.len() && l.get(row, colLoc)>>32 == block; row++ {
				bytes += l.get(row, colLen)
			}
			uses[uint32(block)] += int64(bytes)
		}
	}
}

func (f *Leaves) seqLeaf(d *reader) {
	leaf := &seqLeaf{owner: f.owner}
	prefix := d.Uvarint()
	leaf.table = d.table(seqLeafRows)
	leaf.text = slices.Clone(d.Bytes())
	text := uint64(len(leaf.text))
	if d.Bad || prefix > text || leaf.base[colText] > text || leaf.width(colText) > 4 || // The sum cannot overflow.
		prefix+leaf.sum(colText) != text || !leaf.ascends(colSeq) {
		d.Bad = true
		return
	}
	leaf.prefix = uint32(prefix)
	f.bytes += leaf.sum(colSize) + leaf.sum(colLen) - uint64(leaf.n)<<32 // The sum of unpackSize.
	if leaf.base[colExpires] != 0 || leaf.width(colExpires) != 0 {
		for i := range leaf.len() {
			if e := leaf.entry(i); e.Expires > 0 {
				f.expiring = append(f.expiring, expiry{at: e.Expires, seq: e.Seq})
			}
		}
	}
	f.seqs = append(f.seqs, leaf)
}

func (f *Leaves) subjectLeaf(d *reader) {
	p := part{low: string(d.Bytes()), leaf: &subjectLeaf{owner: f.owner}}
	p.leaf.prefix = string(d.Bytes())
	p.leaf.table = d.table(subjectLeafRows)
	if d.Bad {
		return
	}
	if d.Uvarint() != 0 {
		p.leaf.all = make([]history, p.leaf.len())
		for i := range p.leaf.all {
			f.history(d, &p.leaf.all[i])
		}
	}
	f.subjects = append(f.subjects, p)
}

func (f *Leaves) history(d *reader, h *history) {
	n := d.Uvarint()
	if n > uint64(len(d.B)) {
		d.Bad = true
		return
	}
	last := uint64(0)
	for range n {
		delta := d.Uvarint()
		if d.Bad || delta == 0 {
			d.Bad = true
			return
		}
		last += delta
		h.add(last, f.owner)
	}
}

// build makes trees of the leaves.
func (l *Loader) build() {
	if l.built {
		return
	}
	l.built = true
	if len(l.leaves) > 0 {
		l.x.seqs.root = buildSeqs(l.leaves, l.owner)
	}
	if len(l.parts) > 0 {
		l.x.subjects.root = buildSubjects(l.parts, l.owner)
	}
	l.leaves, l.parts = nil, nil
}

// spread calls fn for consecutive runs of n children, each about as long as the others and at most
// fanout: the nodes of a level.
func spread(n int, fn func(from, to int)) {
	nodes := (n + fanout - 1) / fanout
	for i := range nodes {
		fn(i*n/nodes, (i+1)*n/nodes)
	}
}

func buildSeqs(leaves []*seqLeaf, owner uint64) *seqInner {
	var level []*seqInner
	spread(len(leaves), func(from, to int) {
		n := &seqInner{owner: owner, bottom: true}
		for _, l := range leaves[from:to] {
			n.push(l.get(0, colSeq), uint64(l.len()), l, nil)
		}
		level = append(level, n)
	})
	for len(level) > 1 {
		var above []*seqInner
		spread(len(level), func(from, to int) {
			n := &seqInner{owner: owner}
			for _, c := range level[from:to] {
				n.push(c.mins[0], c.total(), nil, c)
			}
			above = append(above, n)
		})
		level = above
	}
	return level[0]
}

func buildSubjects(parts []part, owner uint64) *subjectInner {
	for bottom := true; bottom || len(parts) > 1; bottom = false {
		var above []part
		spread(len(parts), func(from, to int) {
			n := &subjectInner{owner: owner, bottom: bottom}
			for i, p := range parts[from:to] {
				n.kids[i] = subjectKid{low: p.low, leaf: p.leaf, inner: p.inner}
				n.kids[i].recount()
			}
			n.n = to - from
			n.index()
			above = append(above, part{low: parts[from].low, inner: n})
		})
		parts = above
	}
	return parts[0].inner
}
