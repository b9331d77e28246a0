package replica

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/planted"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// leaseSlots is the size of the hash table of keys with unapplied writes. A collision only makes a read fall back to
// ReadIndex.
const leaseSlots = 1024

// readLease is the read lease state that reader goroutines share with the goroutine that owns the replica. The log indexes
// in it only grow, so an entry stops blocking reads as soon as the applied index reaches it.
type readLease struct {
	expires atomic.Int64 // by ReadLeaseConfig.Clock; 0 until the lease is granted
	applied atomic.Uint64
	used    atomic.Bool // by a read since the last tick

	last    atomic.Uint64             // index of the last entry appended
	allKeys atomic.Uint64             // of the last one that may affect every key
	keys    [leaseSlots]atomic.Uint64 // of the last one that affects a key, by slotOf
}

// slotOf hashes a key with FNV-1a.
func slotOf[K string | []byte](key K) uint32 {
	h := uint32(2166136261)
	for i := range len(key) {
		h = (h ^ uint32(key[i])) * 16777619
	}
	return (h ^ h>>16) % leaseSlots
}

func raise(index *atomic.Uint64, to uint64) { index.Store(max(index.Load(), to)) }

// readLeaseHolder acquires this member's read lease on the first read, and renews it while reads continue.
type readLeaseHolder struct {
	r *Replica

	// lease is set before the first lease request is sent, so that it tracks the keys of all entries that arrive after
	// the leader grants the request.
	lease atomic.Pointer[readLease]

	revision  uint64           // ReadLeaseScope.Revision as of the last applied entry
	epoch     uint64           // incremented when lease is replaced; grants from other epochs are invalid
	granted   readLeaseRequest // a grant that takes effect once its floor index is applied; none if the floor is 0
	readTick  uint64
	askedTick uint64
	counted   bool // the lease is counted in ReadLeaseStats.Held
}

// ReadKey is ReadIndex for a read that may be limited to one key. With a read lease, it calls read.Done immediately
// unless an unapplied entry affects the key. Any goroutine may call it.
func (h *readLeaseHolder) ReadKey(read Read) {
	switch {
	case h.r.localReads.Load() || h.covers(read.Key):
		read.Done(nil)
	case !h.r.shard.readInline(h.r, read):
		h.r.shard.push(event{kind: evRead, r: h.r, read: read})
	}
}

// covers reports whether the lease proves that the state machine has every committed write to a key.
func (h *readLeaseHolder) covers(key string) bool {
	l := h.lease.Load()
	if l == nil {
		return false
	}
	var needed uint64
	if key == "" {
		needed = l.last.Load()
	} else {
		needed = max(l.allKeys.Load(), l.keys[slotOf(key)].Load())
	}
	if needed > l.applied.Load() && !planted.LeaseIgnoresWrites.On() || !h.valid(l) {
		return false
	}
	if !l.used.Load() { // Storing on every read would bounce the cache line between CPUs.
		l.used.Store(true)
	}
	h.r.cfg.Leases.Stats.LocalReads.Add(1)
	return true
}

func (h *readLeaseHolder) valid(l *readLease) bool {
	expires := time.Duration(l.expires.Load())
	if planted.LeaseOverstayed.On() && expires != 0 {
		expires += 4 * leaseDuration
	}
	return h.r.cfg.Leases.Clock() < expires
}

// noteUncovered is called for a read that the lease could not serve. It requests a lease if there is none. ok is true
// if this member is the leader and has a valid lease. index is then its commit index, which is known to be the latest.
// The read only has to wait until index is applied, and needs no quorum round trip.
func (h *readLeaseHolder) noteUncovered() (index uint64, ok bool) {
	r := h.r
	if h.revision == 0 {
		return 0, false
	}
	h.readTick = r.ticks
	b := r.raft.BasicStatus()
	switch l := h.lease.Load(); {
	case l == nil:
		h.acquire()
	case b.RaftState == raft.StateLeader && b.GetTerm() == r.term && h.valid(l):
		r.cfg.Leases.Stats.LocalReads.Add(1)
		return b.GetCommit(), true
	}
	r.cfg.Leases.Stats.Fallbacks.Add(1)
	return 0, false
}

func (h *readLeaseHolder) acquire() {
	r := h.r
	if !r.cfg.Leases.CountsSuspend || r.installing || soleVoter(r.conf, r.cfg.ID) || !slices.Contains(r.conf.GetVoters(), r.cfg.ID) {
		return
	}
	l := new(readLease)
	l.applied.Store(r.applied)
	h.epoch++
	h.lease.Store(l)
	h.request()
}

func (h *readLeaseHolder) request() {
	r := h.r
	b := r.raft.BasicStatus()
	if b.Lead == 0 {
		return
	}
	h.askedTick = r.ticks
	q := readLeaseRequest{incarnation: r.cfg.Incarnation, epoch: h.epoch, term: b.GetTerm(), sent: r.cfg.Leases.Clock()}
	if b.Lead == r.cfg.ID {
		r.grantor.grant(r.cfg.ID, q)
		return
	}
	r.shard.out.messages = append(r.shard.out.messages, Outgoing{From: r, Message: q.message(r.cfg.ID, b.Lead)})
}

// tickLease runs on each tick. It renews the read lease, or gives it up if there was no read for leaseIdleTicks.
func (h *readLeaseHolder) tickLease() {
	l := h.lease.Load()
	if l == nil {
		return
	}
	if l.used.Swap(false) {
		h.readTick = h.r.ticks
	}
	if h.r.ticks-h.readTick > leaseIdleTicks {
		h.dropLease()
		return
	}
	h.count(h.valid(l))
	if h.r.ticks-h.askedTick >= leaseRenewTicks {
		h.request()
	}
}

// noteGrant handles the response to a lease request, which a quorum has confirmed.
func (h *readLeaseHolder) noteGrant(q readLeaseRequest) {
	l := h.lease.Load()
	if l == nil || q.floor == 0 || q.incarnation != h.r.cfg.Incarnation || q.epoch != h.epoch || q.term != h.r.term {
		return
	}
	h.granted = q
	h.useGrant(l)
}

// useGrant extends the lease once this member has applied the log index that the leader's grant requires (its floor).
// Until then the previous grant stays in force.
func (h *readLeaseHolder) useGrant(l *readLease) {
	if h.granted.floor == 0 || h.granted.floor > h.r.applied {
		return
	}
	l.expires.Store(max(l.expires.Load(), int64(h.granted.sent+leaseDuration)))
	h.granted = readLeaseRequest{}
	h.count(h.valid(l))
}

// noteEntries records the keys that new log entries affect, so that reads of those keys bypass the lease until the
// entries are applied. It must run before the entries are acknowledged to the leader.
func (h *readLeaseHolder) noteEntries(entries []*pb.Entry) {
	l := h.lease.Load()
	if l == nil {
		return
	}
	var index uint64
	blockKey := func(key []byte) { raise(&l.keys[slotOf(key)], index) }
	affectsAll := func(command []byte) bool { return h.r.cfg.Leases.Scope.Affects(command, blockKey) }
	for _, e := range entries {
		index = e.GetIndex()
		raise(&l.last, index)
		if e.GetType() != pb.EntryNormal || h.r.anyCommand(e.GetData(), affectsAll) {
			raise(&l.allKeys, index)
		}
	}
}

// noteApplied updates the read lease after entries were applied, and when the replica opens. It drops the lease if
// ReadLeaseScope.Revision has changed.
func (h *readLeaseHolder) noteApplied() {
	c := h.r.cfg.Leases
	if c == nil || c.Scope == nil {
		return
	}
	if revision := c.Scope.Revision(); revision != h.revision {
		h.revision = revision
		h.dropLease() // The unapplied entries were classified under the old configuration.
		h.r.grantor.noteSupport()
	}
	if l := h.lease.Load(); l != nil {
		l.applied.Store(h.r.applied)
		h.useGrant(l)
	}
}

// dropLease gives up the lease and all lease requests in flight. The next read requests a new lease. Leaders rely on
// holders to drop the lease whenever the term, the membership or ReadLeaseScope.Revision changes.
func (h *readLeaseHolder) dropLease() {
	h.lease.Store(nil)
	h.granted = readLeaseRequest{}
	h.count(false)
}

func (h *readLeaseHolder) count(held bool) {
	switch {
	case held && !h.counted:
		h.r.cfg.Leases.Stats.Held.Add(1)
	case !held && h.counted:
		h.r.cfg.Leases.Stats.Held.Add(-1)
	}
	h.counted = held
}
