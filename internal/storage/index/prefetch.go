package index

import (
	"unsafe"

	"github.com/cleatkv/cleat/internal/storage"
)

// A lookup in a large index spends most of its time waiting for memory, because each cache line determines the next one
// to load. Lookups therefore prefetch all cache lines of a node together. If several lookups are known in advance, they
// descend the trees together, level by level, so that their waits overlap.

const (
	cacheLine = 64
	// prefetchMax bounds the bytes prefetched from one slice. A leaf with long subjects is large, and a lookup reads
	// only a small part of it.
	prefetchMax = 16 * cacheLine
	// prefetchLanes is the number of lookups that descend a tree together, so that their cache misses overlap.
	prefetchLanes = storage.PrefetchMax
	// prefetchFrom is the number of subjects at which prefetching starts. A smaller index fits in the CPU cache anyway.
	prefetchFrom = 8192
)

func prefetch(b []byte) {
	fetch(unsafe.Pointer(unsafe.SliceData(b)), uintptr(min(len(b), prefetchMax)))
}

func prefetchNode[T any](n *T) { fetch(unsafe.Pointer(n), unsafe.Sizeof(*n)) }

// Prefetch implements storage.Prefetcher.
func (x *Index) Prefetch(subjects [][]byte) {
	if len(subjects) < 2 || x.subjects.len() < prefetchFrom {
		return
	}
	var seqs [prefetchLanes]uint64
	x.seqs.prefetch(x.subjects.prefetch(seqs[:0], subjects))
}

// prefetch loads the tree leaves of the given subjects into the CPU cache. It appends to seqs the sequences that
// lookups of those subjects will probably read. The tree must not be empty.
func (t *subjectTree) prefetch(seqs []uint64, subjects [][]byte) []uint64 {
	var kids [prefetchLanes]*subjectKid
	for i, s := range subjects {
		kids[i] = &t.root.kids[t.root.child(bytesAsString(s))]
	}
	lanes := kids[:len(subjects)]
	for lanes[0].inner != nil { // All leaves are equally deep.
		for _, k := range lanes {
			fetch(unsafe.Pointer(k.inner), unsafe.Offsetof(k.inner.kids))
		}
		for _, k := range lanes {
			prefetchString(k.inner.prefix)
		}
		for i, k := range lanes {
			lanes[i] = &k.inner.kids[k.inner.child(bytesAsString(subjects[i]))]
			prefetchNode(lanes[i])
		}
	}
	for _, k := range lanes {
		prefetchNode(k.leaf)
	}
	for _, k := range lanes {
		prefetchString(k.leaf.prefix)
		prefetch(k.leaf.rows)
	}
	for i, k := range lanes {
		if lo, hi := k.leaf.candidates(bytesAsString(subjects[i])); lo < hi {
			seqs = append(seqs, k.leaf.get((lo+hi)/2, colLast))
		}
	}
	return seqs
}

func prefetchString(s string) { prefetch(unsafe.Slice(unsafe.StringData(s), len(s))) }

// prefetch loads the tree leaves of up to prefetchLanes sequences into the CPU cache. All of the sequences must exist.
func (t *seqTree) prefetch(seqs []uint64) {
	if len(seqs) == 0 {
		return
	}
	var nodes [prefetchLanes]*seqInner
	var leaves [prefetchLanes]*seqLeaf
	for i := range seqs {
		nodes[i] = t.root
	}
	for !nodes[0].bottom {
		for i, seq := range seqs {
			nodes[i] = nodes[i].inners[nodes[i].child(seq)]
			prefetchNode(nodes[i])
		}
	}
	for i, seq := range seqs {
		leaves[i] = nodes[i].leaves[nodes[i].child(seq)]
		prefetchNode(leaves[i])
	}
	for _, l := range leaves[:len(seqs)] {
		prefetch(l.rows)
		prefetch(l.text)
	}
}
