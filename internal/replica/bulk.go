package replica

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// bulkWindowBytes limits the bytes of large proposals that an account may have in flight: per shard, or in total
	// while another account is writing. A batch that exceeds the limit is proposed when no other is in flight.
	bulkWindowBytes = 1 << 20

	// bulkNearBytes replaces bulkWindowBytes while another account is writing, unless network latency dominates. The
	// bytes in flight are then all work that the other account's writes queue behind.
	bulkNearBytes = 256 << 10

	// bulkFreeBytes is how much an account may have in flight outside its window. It lets small writes overtake the
	// account's own large ones. Beyond it, small proposals count as large, because many of them are as heavy.
	bulkFreeBytes = 32 << 10

	// The fixed costs of a batch and of a command, as bytes of payload that cost about as much.
	bulkBatchBytes   = 4 << 10
	bulkCommandBytes = 256

	// bulkStall is the longest time for which a batch counts against bulkWindowBytes. Without it, the batches of a
	// group that has no quorum would block the other groups.
	bulkStall = 3 * TickInterval

	// bulkRivalFor is how long after its last log write an account counts as writing.
	bulkRivalFor = 2 * time.Second

	// bulkDebtMax caps the pause per bulkWindowBytes, and bulkPauseMax caps a single pause. They guarantee progress
	// when the server is busy with writes that other servers lead.
	bulkDebtMax  = 100 * time.Millisecond
	bulkPauseMax = 750 * time.Millisecond
)

// BulkLimiter keeps one account's large writes from delaying other accounts on a server. The log writer and the peer
// connections serve all shards in order of arrival, so a backlog must wait in its account's BulkQueue instead of in
// those shared queues (ADR 29).
//
// While several accounts are writing, the limiter also keeps large batches to half of the log's time, and each account
// to half of the CPUs that run shards, because latency rises steeply on a saturated disk or CPU. An account pauses after
// a large write, in proportion to its size, so only accounts that write continuously are slowed down.
type BulkLimiter struct {
	cpus      int
	now       func() time.Duration
	largeTime func() time.Duration

	mu     sync.Mutex // also guards the BulkQueues
	queues []*BulkQueue
	log    debt
}

// debt is the time for which a resource was busy beyond its share of one half. It is also the pause per
// bulkWindowBytes, so it settles at the pause that keeps the resource at its share.
type debt struct{ owed, at, busy time.Duration }

// update returns the debt at now. busy is the total time for which the resource has been busy.
func (d *debt) update(now, busy time.Duration) time.Duration {
	*d = debt{owed: min(max(d.owed+busy-d.busy-(now-d.at)/2, 0), bulkDebtMax), at: now, busy: busy}
	return d.owed
}

// NewBulkLimiter returns the limiter of a server on which an account's shards can use this many CPUs. now is a
// monotonic clock, and largeTime returns the total time that the log has spent on large batches.
func NewBulkLimiter(cpus int, now, largeTime func() time.Duration) *BulkLimiter {
	return &BulkLimiter{cpus: cpus, now: now, largeTime: largeTime, log: debt{at: now(), busy: largeTime()}}
}

// NewQueue returns a queue for the shards of one account.
func (l *BulkLimiter) NewQueue() *BulkQueue {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &BulkQueue{limiter: l, cpu: debt{at: l.now()}}
	l.queues = append(l.queues, w)
	return w
}

// BulkQueue tracks the large proposals of one account. Its replicas take turns in order of arrival.
type BulkQueue struct {
	limiter     *BulkLimiter
	writesUntil atomic.Int64 // by the limiter's clock; see bulkRivalFor
	free        atomic.Int64 // bytes in flight outside the window; see bulkFreeBytes
	turnTime    atomic.Int64 // total of all its shards, as leaders and as followers

	shards    int
	batches   []bulkBatch // in flight, oldest first
	bytes     int         // of batches
	waiting   []*Replica  // leaders with bulk to propose
	cpu       debt
	notBefore time.Duration
}

// bulkBatch is a large batch in flight. Other shards read it, so it has copies of what they need from the pack.
type bulkBatch struct {
	pack     *pack
	size     int
	proposed time.Duration
}

// LimitBulk makes the shard pace its large proposals from now on. Only the first call has an effect. Any goroutine may
// call it.
func (s *Shard) LimitBulk(w *BulkQueue) {
	w.limiter.mu.Lock()
	defer w.limiter.mu.Unlock()
	if s.bulk.CompareAndSwap(nil, w) {
		w.shards++
	}
}

// proposeBulk lets the shard's queued leaders propose in this turn, for as long as one of them is first in line and
// fits into the window. They then share a log write and a frame.
func (s *Shard) proposeBulk(now int64) {
	var last *Replica
	for s.bulkWaiters > 0 {
		r := s.bulk.Load().first()
		if r.shard != s || r == last {
			return
		}
		last = r
		s.mark(r)
		r.proposePacks(now)
		r.collect(&s.out)
	}
}

func (w *BulkQueue) first() *Replica {
	w.limiter.mu.Lock()
	defer w.limiter.mu.Unlock()
	return w.waiting[0]
}

// noteWrite records that the account has appended entries to the log, as a leader or as a follower.
func (w *BulkQueue) noteWrite() {
	if w != nil {
		w.writesUntil.Store(int64(w.limiter.now() + bulkRivalFor))
	}
}

// noteTurn charges the account for the turn that is ending.
func (s *Shard) noteTurn() {
	if w := s.bulk.Load(); w != nil {
		w.turnTime.Add(int64(s.clock() - s.now))
	}
}

// contended reports whether another account is writing.
func (w *BulkQueue) contended(now time.Duration) bool {
	return slices.ContainsFunc(w.limiter.queues, func(o *BulkQueue) bool { return o != w && int64(now) < o.writesUntil.Load() })
}

// admit returns how many pending bytes a leader may propose now. If it returns 0, the leader is queued, and is woken
// when it may try again. A nil window admits everything.
func (w *BulkQueue) admit(r *Replica) (limit int) {
	if w == nil {
		return math.MaxInt
	}
	first, total := r.pending.sizes()
	if total == 0 || !r.awaitsBulk && int(w.free.Load())+total <= bulkFreeBytes {
		w.leave(r)
		return bulkFreeBytes
	}
	w.limiter.mu.Lock()
	defer w.limiter.mu.Unlock()
	if !r.awaitsBulk {
		r.awaitsBulk, w.waiting = true, append(w.waiting, r)
		r.shard.bulkWaiters++
	}
	if w.waiting[0] != r {
		return 0
	}
	now := w.limiter.now()
	if now < w.notBefore {
		r.shard.retryAfterPause(r)
		return 0
	}
	for len(w.batches) > 0 && now > w.batches[0].proposed+bulkStall {
		w.drop(0)
	}
	room := bulkWindowBytes
	switch {
	case !w.contended(now):
		room *= w.shards
	case !r.inflight.pipeline.open():
		room = bulkNearBytes
	}
	room -= w.bytes
	if first > room && len(w.batches) > 0 {
		return 0
	}
	return max(min(room, bulkWindowBytes), first)
}

// add counts the batches that an admitted leader has proposed, and ends its turn. They count until remove is called, but
// in the window for at most bulkStall.
func (w *BulkQueue) add(r *Replica, batches []*pack) {
	if w == nil {
		return
	}
	if !r.awaitsBulk {
		for _, p := range batches {
			p.window = w
			w.free.Add(int64(p.size))
		}
		return
	}
	w.limiter.mu.Lock()
	now := w.limiter.now()
	for _, p := range batches {
		p.window, p.bulk = w, true
		w.batches = append(w.batches, bulkBatch{pack: p, size: p.size + bulkBatchBytes, proposed: now})
		w.bytes += p.size + bulkBatchBytes
	}
	w.limiter.mu.Unlock()
	w.leave(r)
}

// remove ends a batch, and starts the account's pause.
func (w *BulkQueue) remove(p *pack) {
	if !p.bulk {
		w.free.Add(-int64(p.size))
		return
	}
	w.limiter.mu.Lock()
	defer w.limiter.mu.Unlock()
	now, took := w.limiter.now(), bulkStall
	if i := slices.IndexFunc(w.batches, func(b bulkBatch) bool { return b.pack == p }); i >= 0 {
		took = now - w.batches[i].proposed
		w.drop(i)
	}
	if w.contended(now) {
		l := w.limiter
		owed := max(l.log.update(now, l.largeTime()), w.cpu.update(now, time.Duration(w.turnTime.Load())/time.Duration(l.cpus)))
		pause := owed * time.Duration(p.size+bulkBatchBytes+len(p.waiters)*bulkCommandBytes) / bulkWindowBytes
		if p.size > 2*bulkWindowBytes {
			// An entry cannot be split, so other accounts have waited for all of it. Receiving and forwarding the next one
			// takes about as long again, so three times that leaves them half of the time.
			pause = max(pause, 3*took)
		}
		w.notBefore = min(max(w.notBefore, now)+pause, now+bulkPauseMax)
	}
	w.wakeFirst()
}

func (w *BulkQueue) drop(i int) {
	w.bytes -= w.batches[i].size
	w.batches = deleteEarly(w.batches, i)
}

// leave removes a replica from the queue of leaders that are waiting to make a large proposal, if it is queued.
func (w *BulkQueue) leave(r *Replica) {
	if !r.awaitsBulk {
		return
	}
	w.limiter.mu.Lock()
	defer w.limiter.mu.Unlock()
	r.awaitsBulk, w.waiting = false, deleteEarly(w.waiting, slices.Index(w.waiting, r))
	r.shard.bulkWaiters--
	w.wakeFirst()
}

func (w *BulkQueue) wakeFirst() {
	if len(w.waiting) > 0 {
		r := w.waiting[0]
		r.shard.push(event{kind: evProposals, r: r})
	}
}

// deleteEarly deletes s[i] in time proportional to i.
func deleteEarly[T any](s []T, i int) []T {
	copy(s[1:], s[:i])
	clear(s[:1])
	return s[1:]
}
