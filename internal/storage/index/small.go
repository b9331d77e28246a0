package index

import (
	"encoding/binary"

	"github.com/tidwall/btree"
)

var treeOptions = btree.Options{NoLocks: true}

// expiry is a message that expires by itself.
type expiry struct {
	at  int64
	seq uint64
}

type expiryTree struct{ t *btree.BTreeG[expiry] }

func newExpiryTree() expiryTree {
	return expiryTree{btree.NewBTreeGOptions(func(a, b expiry) bool {
		return a.at < b.at || a.at == b.at && a.seq < b.seq
	}, treeOptions)}
}

func (t expiryTree) clone() expiryTree     { return expiryTree{t.t.Copy()} }
func (t expiryTree) set(e expiry)          { t.t.Set(e) }
func (t expiryTree) delete(e expiry)       { t.t.Delete(e) }
func (t expiryTree) first() (expiry, bool) { return t.t.Min() }

// auxItem is an auxiliary record. A retention window has millions of them, so comparing keys through their pointers
// would cost a cache miss per step of a search. head decides most comparisons without that.
type auxItem struct {
	head  [3]uint64 // the first bytes of key, big endian, padded with zeros
	key   string
	value []byte
}

func newAuxItem(key string, value []byte) auxItem {
	it := auxItem{key: key, value: value}
	var padded [8 * len(it.head)]byte
	copy(padded[:], key)
	for i := range it.head {
		it.head[i] = binary.BigEndian.Uint64(padded[8*i:])
	}
	return it
}

// lessAux orders records by key.
func lessAux(a, b auxItem) bool {
	for i := range a.head {
		if a.head[i] != b.head[i] {
			return a.head[i] < b.head[i]
		}
	}
	return a.key < b.key
}

type auxTree struct{ t *btree.BTreeG[auxItem] }

func newAuxTree() auxTree { return auxTree{btree.NewBTreeGOptions(lessAux, treeOptions)} }

func (t auxTree) clone() auxTree               { return auxTree{t.t.Copy()} }
func (t auxTree) set(key string, value []byte) { t.t.Set(newAuxItem(key, value)) }
func (t auxTree) delete(key string)            { t.t.Delete(newAuxItem(key, nil)) }
func (t auxTree) get(key string) ([]byte, bool) {
	it, ok := t.t.Get(newAuxItem(key, nil))
	return it.value, ok
}
