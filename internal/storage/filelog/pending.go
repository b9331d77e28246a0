package filelog

import (
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// pendingReadAhead is the number of records that a pendingIterator reads with one search of the index.
const pendingReadAhead = 64

// pendingIterator reads the pending values, or the tombstones, in key order. The index must not change meanwhile.
type pendingIterator struct {
	key string // of the current record, without prefix; lastBound at the end

	x      *index.Index
	prefix string   // "" or auxDead
	keys   []string // of all records read so far, as in the index
	values [][]byte
	at     int // the position of the current record
}

// start moves a new or reset iterator to the first record at or above from.
func (it *pendingIterator) start(x *index.Index, prefix, from string) {
	it.x, it.prefix = x, prefix
	it.load(from)
}

func (it *pendingIterator) load(from string) {
	it.x.AuxFrom(it.prefix+storage.AuxRetained, it.prefix+from, func(key string, value []byte) bool {
		it.keys, it.values = append(it.keys, key), append(it.values, value)
		return len(it.keys) < it.at+pendingReadAhead
	})
	it.key = lastBound
	if it.at < len(it.keys) {
		it.key = it.keys[it.at][len(it.prefix):]
	}
}

// take returns the current value and advances.
func (it *pendingIterator) take() []byte {
	it.at++
	if it.at == len(it.keys) {
		it.load(it.key + "\x00")
	} else {
		it.key = it.keys[it.at][len(it.prefix):]
	}
	return it.values[it.at-1]
}

// taken returns the index keys of the records that take has returned.
func (it *pendingIterator) taken() []string { return it.keys[:it.at] }

func (it *pendingIterator) reset() {
	clear(it.keys)
	clear(it.values)
	*it = pendingIterator{keys: it.keys[:0], values: it.values[:0]}
}
