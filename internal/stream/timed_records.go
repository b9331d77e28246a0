package stream

import (
	"encoding/binary"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/tidwall/btree"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
)

// timedRecords is a set of auxiliary records, ordered by the log time at which each is due for removal. It belongs to the
// stream's owner, but any goroutine may call size and anyDue.
type timedRecords struct {
	prefix string // + key: | due sv | first uv | last uv |
	byKey  map[string]timedRecord
	byDue  *btree.BTreeG[timedRecord]

	count, next atomic.Int64 // next is the earliest due time
}

type timedRecord struct {
	key         string
	due         int64
	first, last uint64 // revisions, if the record is about any
}

func (r timedRecord) before(other timedRecord) bool {
	return r.due < other.due || r.due == other.due && r.key < other.key
}

func (x *timedRecords) load(r storage.Reader, prefix string) (err error) {
	x.prefix, x.byKey, x.byDue = prefix, nil, btree.NewBTreeGOptions(timedRecord.before, btree.Options{NoLocks: true})
	x.changed()
	r.AuxRange(prefix, func(key string, b []byte) bool {
		d := fields.Reader{B: b}
		x.index(readTimedRecord(strings.Clone(key[len(prefix):]), &d))
		if d.Bad {
			err = fmt.Errorf("stream: malformed record %q", key)
		}
		return err == nil
	})
	return err
}

func readTimedRecord(key string, d *fields.Reader) timedRecord {
	return timedRecord{key: key, due: d.Varint(), first: d.Uvarint(), last: d.Uvarint()}
}

func (x *timedRecords) size() int64 { return x.count.Load() }

func (x *timedRecords) anyDue(now int64) bool { return x.size() > 0 && x.next.Load() <= now }

// earliest returns the record that is due first, or the zero value.
func (x *timedRecords) earliest() timedRecord {
	r, _ := x.byDue.Min()
	return r
}

// put adds or replaces a record.
func (x *timedRecords) put(tx storage.Tx, r timedRecord) {
	x.take(tx, r.key)
	x.index(r)
	tx.SetAux(x.prefix+r.key, binary.AppendUvarint(binary.AppendUvarint(binary.AppendVarint(nil, r.due), r.first), r.last))
}

// take removes and returns a record. It returns the zero value if there is none.
func (x *timedRecords) take(tx storage.Tx, key string) timedRecord {
	r, ok := x.byKey[key]
	if !ok {
		return r
	}
	tx.DeleteAux(x.prefix + key)
	x.byDue.Delete(r)
	delete(x.byKey, key)
	if len(x.byKey) == 0 {
		x.byKey = nil // A map never releases the memory of a burst.
	}
	x.changed()
	return r
}

func (x *timedRecords) index(r timedRecord) {
	if x.byKey == nil {
		x.byKey = make(map[string]timedRecord)
	}
	x.byKey[r.key] = r
	x.byDue.Set(r)
	x.changed()
}

func (x *timedRecords) changed() {
	x.next.Store(x.earliest().due)
	x.count.Store(int64(len(x.byKey)))
}
