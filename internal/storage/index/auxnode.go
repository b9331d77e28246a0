package index

import (
	"encoding/binary"
	"math/bits"
	"slices"
	"unsafe"
)

const (
	auxFanout    = 64
	auxPrefixMax = 95 // fills the node's header to two cache lines
)

// auxItem is an auxiliary record, encoded as in a FrameSet.
type auxItem string

func newAuxItem(key string, value []byte) auxItem { return (*auxArena)(nil).item(key, value) }

// auxArena packs items into chunks, which saves the allocator and the garbage collector work per item. One live item
// keeps its whole chunk in memory, so an arena suits only records that are deleted in the order of their creation.
// Clones of a tree share the arena; an engine changes one clone at a time.
type auxArena struct {
	free []byte // the empty end of the newest chunk
	size int    // of that chunk
}

const auxChunkBytesMax = 32 << 10

// item copies a record into the arena. If a is nil or the record is large, it gets its own allocation.
func (a *auxArena) item(key string, value []byte) auxItem {
	var b []byte
	if n := uvarintBytes(len(key)) + len(key) + uvarintBytes(len(value)) + len(value); a == nil || n > auxChunkBytesMax/16 {
		b = make([]byte, 0, n)
	} else {
		if n > len(a.free) {
			a.size = min(max(2*a.size, n), auxChunkBytesMax)
			a.free = make([]byte, a.size)
		}
		b, a.free = a.free[:0:n], a.free[n:]
	}
	b = append(binary.AppendUvarint(b, uint64(len(key))), key...)
	b = append(binary.AppendUvarint(b, uint64(len(value))), value...)
	return auxItem(bytesAsString(b))
}

func uvarintBytes(n int) int { return (bits.Len(uint(n)|1) + 6) / 7 }

func (it auxItem) bytes() []byte { return unsafe.Slice(unsafe.StringData(string(it)), len(it)) }

func (it auxItem) key() string {
	n, at := binary.Uvarint(it.bytes())
	return string(it[at : at+int(n)])
}

// value returns a slice of the item, which must not be modified.
func (it auxItem) value() []byte {
	n, at := binary.Uvarint(it.bytes())
	rest := it.bytes()[at+int(n):]
	_, at = binary.Uvarint(rest)
	return rest[at:]
}

// auxSlot is a record in a leaf, or a child of an inner node.
type auxSlot struct {
	item  auxItem  // for a child, only a key: the lower bound of its keys
	stamp uint64   // see auxRecords.clock; for a child, at least the highest stamp below it
	child *auxNode // nil in a leaf
}

// auxNode is a node of an auxTree. A search compares heads, so it reads a record only if two keys have the same head.
// Slots are unsorted, so an insertion moves no pointers. The i-th key in order is that of slots[order[i]].
type auxNode struct {
	owner  uint64
	slots  []auxSlot
	shared uint8 // all keys begin with prefix[:shared]
	prefix [auxPrefixMax]byte
	order  [auxFanout]uint8
	heads  [auxFanout]uint64 // in key order: the eight bytes after the prefix, big endian, padded with zeros
}

func (n *auxNode) len() int            { return len(n.slots) }
func (n *auxNode) slot(i int) *auxSlot { return &n.slots[n.order[i]] }
func (n *auxNode) common() string      { return bytesAsString(n.prefix[:n.shared]) }

func auxHead(rest string) uint64 {
	var b [8]byte
	copy(b[:], rest)
	return binary.BigEndian.Uint64(b[:])
}

// search returns the position of the first key at or above key, and whether that is key.
func (n *auxNode) search(key string) (i int, found bool) {
	if common := n.common(); len(key) < len(common) || key[:len(common)] != common {
		if key < common {
			return 0, false
		}
		return n.len(), false
	}
	head := auxHead(key[n.shared:])
	if i = n.below(head); i == n.len() || n.heads[i] != head {
		return i, false
	}
	end := i + 1
	for end < n.len() && n.heads[end] == head {
		end++
	}
	for i < end {
		middle := (i + end) / 2
		switch other := n.slot(middle).item.key(); {
		case other == key:
			return middle, true
		case other < key:
			i = middle + 1
		default:
			end = middle
		}
	}
	return i, false
}

// below counts the heads that are less than head. It has no branches that depend on the data; see table.searchIn.
func (n *auxNode) below(head uint64) int {
	less := func(i int) int {
		_, borrow := bits.Sub64(n.heads[uint(i)%auxFanout], head, 0)
		return int(borrow)
	}
	if n.len() == 0 {
		return 0
	}
	i := 0
	for left := n.len(); left > 1; left -= left / 2 {
		i += left / 2 & -less(i+left/2)
	}
	return i + less(i)
}

// childFor returns the position of the child that covers key. The node must cover key itself.
func (n *auxNode) childFor(key string) int {
	i, found := n.search(key)
	if found {
		return i
	}
	return i - 1
}

// insert puts a slot at position i of a node that is not full.
func (n *auxNode) insert(i int, s auxSlot) {
	key, count := s.item.key(), n.len()
	if count == 0 {
		n.shared = uint8(copy(n.prefix[:], key))
	} else if common := n.common(); len(key) < len(common) || key[:len(common)] != common {
		n.shorten(sharedPrefix(common, key))
	}
	copy(n.heads[i+1:], n.heads[i:count])
	copy(n.order[i+1:], n.order[i:count])
	n.heads[i], n.order[i] = auxHead(key[n.shared:]), uint8(count)
	n.slots = append(n.slots, s)
}

// shorten cuts the prefix to the given length, and moves the rest of it into the heads.
func (n *auxNode) shorten(length int) {
	moved := n.common()[length:]
	high := auxHead(moved)
	for i := range n.len() {
		n.heads[i] = high | n.heads[i]>>(8*len(moved))
	}
	n.shared = uint8(length)
}

// lengthen makes the prefix as long as possible if some heads are equal. Otherwise it is not worth reading the keys.
func (n *auxNode) lengthen() {
	tied := false
	for i := 1; i < n.len(); i++ {
		tied = tied || n.heads[i] == n.heads[i-1]
	}
	if !tied {
		return
	}
	first := n.slot(0).item.key()
	length := min(sharedPrefix(first, n.slot(n.len()-1).item.key()), auxPrefixMax)
	if length == int(n.shared) {
		return
	}
	for i := range n.slots {
		fetch(unsafe.Pointer(unsafe.StringData(string(n.slots[i].item))), 1)
	}
	n.shared = uint8(copy(n.prefix[:], first[:length]))
	for i := range n.len() {
		n.heads[i] = auxHead(n.slot(i).item.key()[length:])
	}
}

// remove takes out the slot at position i. The last slot fills the gap.
func (n *auxNode) remove(i int) {
	gap, last := n.order[i], n.len()-1
	n.order[slices.Index(n.order[:], uint8(last))] = gap
	copy(n.heads[i:], n.heads[i+1:last+1])
	copy(n.order[i:], n.order[i+1:last+1])
	n.slots[gap] = n.slots[last]
	n.slots[last] = auxSlot{}
	n.slots = n.slots[:last]
}

// removeRun takes out count slots from position i on.
func (n *auxNode) removeRun(i, count int) {
	if count == n.len() {
		clear(n.slots)
		n.slots = n.slots[:0]
		return
	}
	for ; count > 0; count-- {
		n.remove(i + count - 1)
	}
}

// split moves the upper half of a full node to a new one. It returns the parent's slot for the new node.
func (n *auxNode) split() auxSlot {
	const half = auxFanout / 2
	right := &auxNode{owner: n.owner, slots: make([]auxSlot, half, auxFanout), shared: n.shared, prefix: n.prefix}
	copy(right.heads[:], n.heads[half:])
	var left [half]auxSlot
	stamp := uint64(0)
	for i := range half {
		left[i], right.slots[i] = *n.slot(i), *n.slot(half + i)
		stamp = max(stamp, right.slots[i].stamp)
		right.order[i] = uint8(i)
	}
	clear(n.slots[half:])
	n.slots, n.order = append(n.slots[:0], left[:]...), right.order
	n.lengthen()
	right.lengthen()
	return auxSlot{item: newAuxItem(right.slots[0].item.key(), nil), stamp: stamp, child: right}
}

// absorb appends the slots of the next node, which must fit, without modifying it. Neither node may be empty.
func (n *auxNode) absorb(next *auxNode) {
	from := *next
	length := sharedPrefix(n.common(), from.common())
	n.shorten(length)
	from.shorten(length)
	for i := range from.len() {
		n.heads[n.len()], n.order[n.len()] = from.heads[i], uint8(n.len())
		n.slots = append(n.slots, *from.slot(i))
	}
}
