package broker

import (
	"bytes"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

// sharedMin is the size of the smallest payload that connections share. A fleet that reads the same values then costs
// one copy of each, whichever server or request they come from.
const sharedMin = 32 << 10

// sharedData is the payload of a message and its line end, for any number of outboxes.
type sharedData struct {
	b    []byte
	hash uint64
	refs int // guarded by payloads.mu
	home *payloads
}

func (p *sharedData) data() []byte { return p.b[:len(p.b)-len("\r\n")] }

// payloads finds the shared payloads by their content, and counts each once in Broker.waiting.
type payloads struct {
	waiting *atomic.Int64
	seed    maphash.Seed

	mu     sync.Mutex
	byHash map[uint64]*sharedData
}

// hash never returns 0.
func (all *payloads) hash(data []byte) uint64 { return maphash.Bytes(all.seed, data) | 1 }

func (all *payloads) has(hash uint64) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.byHash[hash] != nil
}

// share returns a payload with the given data, and the bytes that it has allocated. The caller must release the payload.
func (all *payloads) share(data []byte) (_ *sharedData, allocated int) {
	hash := all.hash(data)
	all.mu.Lock()
	p := all.byHash[hash]
	if p != nil {
		p.refs++
	}
	all.mu.Unlock()
	if p != nil {
		if bytes.Equal(p.data(), data) {
			return p, 0
		}
		p.release()
	}
	b := append(append(bufpool.Get(len(data) + 2)[:0], data...), "\r\n"...)
	p = &sharedData{b: b, hash: hash, refs: 1, home: all}
	all.waiting.Add(int64(len(b)))
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byHash[hash] == nil {
		all.byHash[hash] = p
	}
	return p, len(b)
}

// retain adds a reference.
func (p *sharedData) retain() *sharedData {
	p.home.mu.Lock()
	defer p.home.mu.Unlock()
	p.refs++
	return p
}

// release does nothing for nil.
func (p *sharedData) release() {
	if p == nil {
		return
	}
	all := p.home
	all.mu.Lock()
	p.refs--
	last := p.refs == 0
	if last && all.byHash[p.hash] == p {
		delete(all.byHash, p.hash)
	}
	all.mu.Unlock()
	if last {
		all.waiting.Add(-int64(len(p.b)))
		bufpool.Put(p.b)
	}
}

// sharedPayload returns the payload to queue in place of a copy of data, or nil. Its results are those of payloads.share.
// Hashing is worth its cost only if much output waits.
func (b *Broker) sharedPayload(data []byte) (_ *sharedData, allocated int) {
	if len(data) < sharedMin || b.waiting.Load() <= b.WaitingMax/4 {
		return nil, 0
	}
	return b.payloads.share(data)
}

// fanOut is the large payload of the message that a Batch is routing.
type fanOut struct {
	data   []byte
	shared *sharedData // nil before its second recipient
}

func (f *fanOut) reset() {
	if f.data != nil {
		f.shared.release()
		*f = fanOut{}
	}
}

func sameSlice(a, b []byte) bool { return len(a) == len(b) && &a[0] == &b[0] }

// sharedPayload is Broker.sharedPayload for one of the message's recipients. All but the first share it in any case.
func (d *delivery) sharedPayload(b *Broker, data []byte) (_ *sharedData, allocated int) {
	if len(data) < sharedMin {
		return nil, 0
	}
	switch f := &d.batch.fanOut; {
	case !sameSlice(data, d.msg.Data): // It was edited for this client.
	case !sameSlice(data, f.data):
		f.reset()
		f.data = data
	default:
		if f.shared == nil {
			f.shared, allocated = b.payloads.share(data)
		}
		return f.shared.retain(), allocated
	}
	return b.sharedPayload(data)
}

// addShared appends a message as its head and a payload, whose reference it takes over. Neither chunk has spare capacity.
// It returns the size of the message. o.mu is held.
func (o *outbox) addShared(q *chunks, head []byte, p *sharedData) int {
	*q = append(*q, &chunk{b: slices.Clip(head)}, &chunk{b: slices.Clip(p.b), shared: p})
	o.shared += len(p.b)
	return len(head) + len(p.b)
}
