package replica

import (
	"math"
	"slices"
	"sync/atomic"
)

const (
	// bulkWindowBytes limits the bytes of large proposals that one shard may have in flight. A batch that exceeds the
	// limit is proposed when no other is in flight.
	bulkWindowBytes = 1 << 20

	// bulkMinBytes is the threshold for a large proposal. If a replica's pending commands total less than this, they
	// never wait and do not count against bulkWindowBytes.
	bulkMinBytes = 32 << 10

	// bulkStallTicks is the longest time for which a batch counts against bulkWindowBytes. Without it, the batches of a
	// group that has no quorum would block the other groups.
	bulkStallTicks = 3
)

// bulkWindow limits a shard's large proposals in flight, so that one account's large writes do not delay other
// accounts. The log writer and the peer connections serve all shards in order of arrival, so a backlog must wait in its
// own shard instead of in those shared queues (ADR 29).
type bulkWindow struct {
	enabled atomic.Bool
	batches []*pack    // in flight, oldest first
	waiting []*Replica // leaders with bulk to propose, in order of arrival
}

// LimitBulk makes the shard pace its large proposals from now on. Any goroutine may call it.
func (s *Shard) LimitBulk() { s.bulk.enabled.Store(true) }

// admit returns how many pending bytes a leader may propose now. If it returns 0, the leader is queued, and is woken
// when it may try again.
func (w *bulkWindow) admit(r *Replica) (limit int, bulk bool) {
	if !w.enabled.Load() {
		return math.MaxInt, false
	}
	first, total := r.pending.sizes()
	if total < bulkMinBytes {
		w.leave(r)
		return math.MaxInt, false
	}
	if !r.awaitsBulk {
		r.awaitsBulk, w.waiting = true, append(w.waiting, r)
	}
	w.batches = slices.DeleteFunc(w.batches, func(p *pack) bool { return r.shard.ticks.Load() > p.windowTick+bulkStallTicks })
	room := bulkWindowBytes
	for _, p := range w.batches {
		room -= p.size
	}
	if w.waiting[0] != r || first > room && len(w.batches) > 0 {
		return 0, true
	}
	w.leave(r)
	return max(room, first), true
}

// add counts proposed batches against bulkWindowBytes. They count until remove is called, or for at most
// bulkStallTicks.
func (w *bulkWindow) add(batches []*pack, tick uint64) {
	for _, p := range batches {
		p.window, p.windowTick = w, tick
	}
	w.batches = append(w.batches, batches...)
}

func (w *bulkWindow) remove(p *pack) {
	if i := slices.Index(w.batches, p); i >= 0 {
		w.batches = slices.Delete(w.batches, i, i+1)
		w.wakeFirst()
	}
}

// leave removes a replica from the queue of leaders that are waiting to make a large proposal, if it is queued.
func (w *bulkWindow) leave(r *Replica) {
	if r.awaitsBulk {
		i := slices.Index(w.waiting, r)
		r.awaitsBulk, w.waiting = false, slices.Delete(w.waiting, i, i+1)
		w.wakeFirst()
	}
}

func (w *bulkWindow) wakeFirst() {
	if len(w.waiting) > 0 {
		r := w.waiting[0]
		r.shard.push(event{kind: evProposals, r: r})
	}
}
