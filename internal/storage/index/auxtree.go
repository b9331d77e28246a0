package index

import (
	"strings"

	"github.com/cleatkv/cleat/internal/storage"
)

// AuxTombstone is the key prefix under which an engine may record that an auxiliary record on disk is deleted.
const AuxTombstone = "\xffd"

// auxRecords holds the auxiliary records. Those below storage.AuxBulk and their tombstones have their own trees, in
// which even the root can tell keys apart by their heads.
type auxRecords struct {
	bulk, tombstones, rest auxTree

	// clock grows by two with each call of set. Each record is stamped with it, so a checkpoint finds the records that
	// were set since the previous one without a list of their keys. A record that replaced another gets the odd stamp
	// below the clock.
	clock uint64
}

func newAuxRecords(owner uint64) auxRecords {
	return auxRecords{
		bulk:       auxTree{owner: owner, floor: storage.AuxBulk, arena: new(auxArena)},
		tombstones: auxTree{owner: owner, floor: AuxTombstone + storage.AuxBulk, arena: new(auxArena)},
		rest:       auxTree{owner: owner},
	}
}

// tree returns the tree that a key belongs in.
func (r *auxRecords) tree(key string) *auxTree {
	switch {
	case strings.HasPrefix(key, storage.AuxBulk):
		return &r.bulk
	case strings.HasPrefix(key, AuxTombstone+storage.AuxBulk):
		return &r.tombstones
	}
	return &r.rest
}

func (r *auxRecords) set(key string, value []byte) {
	r.clock += 2
	r.tree(key).set(key, value, r.clock)
}

// ascend calls fn in key order for the records at or above from whose stamp is above after, until fn returns false.
func (r *auxRecords) ascend(from string, after uint64, fn func(auxItem) bool) {
	more := true
	for _, t := range [...]*auxTree{&r.bulk, &r.tombstones} {
		if from < t.floor {
			r.rest.ascend(from, after, func(it auxItem) bool {
				if it.key() > t.floor {
					return false
				}
				more = fn(it)
				return more
			})
			from = t.floor
		}
		if !more || strings.HasPrefix(from, t.floor) && !t.ascend(from, after, fn) {
			return
		}
	}
	r.rest.ascend(from, after, fn)
}

// auxTree is a copy-on-write B+tree of auxiliary records. A retention window adds a record with every put and holds
// millions of them, so the tree is laid out to keep cache misses and pointers few.
type auxTree struct {
	root  *auxNode  // nil until the first record is set
	depth int       // levels of inner nodes
	floor string    // no key is lower
	arena *auxArena // nil: each item has its own allocation
	owner uint64
	bytes int64 // of all items
	count int64
}

// own makes *p a node that the tree may modify.
func (t *auxTree) own(p **auxNode) *auxNode {
	if n := *p; n.owner != t.owner {
		c := *n
		c.owner, c.slots = t.owner, append(make([]auxSlot, 0, min(2*n.len(), auxFanout)), n.slots...)
		*p = &c
	}
	return *p
}

func (t *auxTree) get(key string) ([]byte, bool) {
	n := t.root
	if n == nil {
		return nil, false
	}
	for range t.depth {
		n = n.slot(n.childFor(key)).child
	}
	i, found := n.search(key)
	if !found {
		return nil, false
	}
	return n.slot(i).item.value(), true
}

// set stores a copy of the key and the value. It splits full nodes on the way down, so a parent always has room.
func (t *auxTree) set(key string, value []byte, stamp uint64) {
	if t.root == nil {
		t.root = &auxNode{owner: t.owner}
	}
	if t.root.len() == auxFanout {
		root := &auxNode{owner: t.owner}
		root.insert(0, auxSlot{item: newAuxItem(t.floor, nil), stamp: stamp, child: t.root})
		t.root = root
		t.depth++
	}
	n := t.own(&t.root)
	var item auxItem
	for level := t.depth; level > 0; level-- {
		i := n.childFor(key)
		prefetchNode(n.slot(i).child)
		if level == 1 {
			item = t.arena.item(key, value) // The leaf arrives in the CPU cache meanwhile.
		}
		if child := t.own(&n.slot(i).child); child.len() == auxFanout {
			n.insert(i+1, child.split())
			i = n.childFor(key)
		}
		s := n.slot(i)
		s.stamp, n = stamp, s.child
	}
	if item == "" {
		item = t.arena.item(key, value)
	}
	t.bytes += int64(len(item))
	s := auxSlot{item: item, stamp: stamp}
	if i, found := n.search(key); found {
		t.bytes -= int64(len(n.slot(i).item))
		s.stamp--
		*n.slot(i) = s
	} else {
		n.insert(i, s)
		t.count++
	}
}

// delete removes the record of keys[0], and those of the following keys for as long as they are its successors in the
// same leaf. It calls deleted for each, and returns their number.
func (t *auxTree) delete(keys []string, deleted func(key string, stamp uint64)) int {
	if _, ok := t.get(keys[0]); !ok {
		return 0 // Copy no nodes.
	}
	count := t.deleteBelow(t.own(&t.root), t.depth, keys, deleted)
	for ; t.depth > 0 && t.root.len() == 1; t.depth-- {
		t.root = t.root.slots[0].child
	}
	return count
}

func (t *auxTree) deleteBelow(n *auxNode, depth int, keys []string, deleted func(string, uint64)) (count int) {
	if depth == 0 {
		i, _ := n.search(keys[0])
		for ; count < min(len(keys), n.len()-i) && n.slot(i+count).item.key() == keys[count]; count++ {
			s := n.slot(i + count)
			t.bytes -= int64(len(s.item))
			deleted(keys[count], s.stamp)
		}
		t.count -= int64(count)
		n.removeRun(i, count)
		return count
	}
	i := n.childFor(keys[0])
	child := t.own(&n.slot(i).child)
	count = t.deleteBelow(child, depth-1, keys, deleted)
	if child.len() < auxFanout/4 && !t.merge(n, i-1) {
		t.merge(n, i)
	}
	return count
}

// merge joins the children at positions i and i+1 if both exist and the result would not soon be split again. A child
// with at most one slot is merged whenever it fits, so that empty nodes do not accumulate.
func (t *auxTree) merge(n *auxNode, i int) bool {
	if i < 0 || i+1 >= n.len() {
		return false
	}
	left, right := n.slot(i), n.slot(i+1)
	a, b := left.child.len(), right.child.len()
	if a+b > auxFanout || a+b > auxFanout*3/4 && min(a, b) > 1 {
		return false
	}
	if a == 0 {
		left.child = right.child
	} else if b > 0 {
		t.own(&left.child).absorb(right.child)
	}
	left.stamp = max(left.stamp, right.stamp)
	n.remove(i + 1)
	return true
}

// ascend is auxRecords.ascend for one tree. It returns false if fn did.
func (t *auxTree) ascend(from string, after uint64, fn func(auxItem) bool) bool {
	return t.root == nil || t.root.ascend(t.depth, from, after, fn)
}

func (n *auxNode) ascend(depth int, from string, after uint64, fn func(auxItem) bool) bool {
	i := 0
	switch {
	case from == "" && depth == 0: // A scan. The records lie in the order of their insertion, so they are scattered.
		for _, s := range n.slots {
			if s.stamp > after {
				prefetchString(string(s.item[:min(len(s.item), 4*cacheLine)]))
			}
		}
	case depth == 0:
		i, _ = n.search(from)
	case from != "":
		i = n.childFor(from)
	}
	for ; i < n.len(); i, from = i+1, "" {
		switch s := n.slot(i); {
		case s.stamp <= after:
		case depth == 0 && !fn(s.item), depth > 0 && !s.child.ascend(depth-1, from, after, fn):
			return false
		}
	}
	return true
}
