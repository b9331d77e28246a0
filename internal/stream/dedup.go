package stream

import (
	"encoding/binary"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/storage"
)

// dedup remembers the Nats-Msg-Id of every message stored within the duplicate window. Each entry is
// an auxiliary record too, written with the message, so that neither a restart nor the removal of
// the message makes a publisher's second attempt a second message.
type dedup struct {
	bytes  atomic.Int64 // see Auxiliary.Bytes
	oldest atomic.Int64 // the time of the first entry, if there is one

	mu    sync.Mutex        // The stream's owner holds it to change byID, but reads without it.
	byID  map[string]stored // the newest message of each id
	queue []seen            // by sequence, which is by time
	head  int               // of queue; what is before it is dropped
}

type stored struct {
	seq  uint64
	time int64
}

type seen struct {
	stored
	id string
}

// find returns the sequence of the message with that id, if it was stored after since. Entries that
// have left the window do not count, whether they are pruned already or not.
func (d *dedup) find(id []byte, since int64) (seq uint64, ok bool) {
	s, ok := d.byID[string(id)]
	return s.seq, ok && s.time > since
}

// has reports whether there is an entry for the id, even one that has left the window. Any goroutine may call it.
func (d *dedup) has(id []byte) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, ok := d.byID[string(id)]
	return ok
}

func (d *dedup) add(tx storage.Tx, id []byte, seq uint64, time int64) {
	e := seen{stored{seq, time}, string(id)}
	d.push(e)
	tx.SetAux(dedupKey(seq), append(binary.AppendVarint(nil, time), id...))
}

func (d *dedup) push(e seen) {
	if d.head == len(d.queue) {
		d.oldest.Store(e.time)
	}
	d.queue = append(d.queue, e)
	d.bytes.Add(idBytes(len(e.id)))
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byID == nil {
		d.byID = make(map[string]stored)
	}
	d.byID[e.id] = e.stored
}

// prune drops the entries that were stored at or before since.
func (d *dedup) prune(tx storage.Tx, since int64) {
	var freed int64
	for d.head < len(d.queue) && d.queue[d.head].time <= since {
		e := &d.queue[d.head]
		if d.byID[e.id] == e.stored {
			d.mu.Lock()
			delete(d.byID, e.id)
			d.mu.Unlock()
		}
		freed += idBytes(len(e.id))
		tx.DeleteAux(dedupKey(e.seq))
		*e = seen{}
		d.head++
	}
	if freed == 0 {
		return
	}
	if d.bytes.Add(-freed); d.head < len(d.queue) {
		d.oldest.Store(d.queue[d.head].time)
	}
	if cap(d.queue) > shrinkMin && len(d.queue)-d.head < cap(d.queue)/8 {
		d.shrink()
	} else if d.head > 64 && d.head > len(d.queue)/2 {
		n := copy(d.queue, d.queue[d.head:])
		clear(d.queue[n:])
		d.queue, d.head = d.queue[:n], 0
	}
}

// shrinkMin is the capacity up to which a queue keeps its memory when it empties.
const shrinkMin = 4096

// shrink releases the memory of dropped entries. A map never shrinks by itself, so every stream would otherwise keep
// the memory of its largest burst, which no quota counts.
func (d *dedup) shrink() {
	byID := make(map[string]stored, len(d.byID))
	maps.Copy(byID, d.byID)
	d.queue, d.head = append([]seen(nil), d.queue[d.head:]...), 0
	d.mu.Lock()
	defer d.mu.Unlock()
	d.byID = byID
}

func (d *dedup) reset() {
	d.queue, d.head = nil, 0
	d.bytes.Store(0)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.byID = nil
}

// load reads the entries again.
func (d *dedup) load(r storage.Reader) (err error) {
	d.reset()
	r.AuxRange(auxDedup, func(key string, value []byte) bool {
		tail := strings.TrimPrefix(key, auxDedup)
		time, n := binary.Varint(value)
		if len(tail) != 8 || n <= 0 {
			err = fmt.Errorf("stream: malformed deduplication record %q", key)
			return false
		}
		d.push(seen{stored{binary.BigEndian.Uint64([]byte(tail)), time}, string(value[n:])})
		return true
	})
	return err
}

func dedupKey(seq uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte(auxDedup), seq))
}
