package index

import "github.com/tidwall/btree"

var treeOptions = btree.Options{NoLocks: true}

// expiry is a message that expires by itself.
type expiry struct {
	at  int64
	seq uint64
}

type expiryTree = *btree.BTreeG[expiry]

func newExpiryTree() expiryTree {
	return btree.NewBTreeGOptions(func(a, b expiry) bool {
		return a.at < b.at || a.at == b.at && a.seq < b.seq
	}, treeOptions)
}
