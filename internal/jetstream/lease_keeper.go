package jetstream

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/stream"
)

const (
	// leaseRound is the pause between two checks of a bucket's leases.
	leaseRound = 200 * time.Millisecond

	// leaseStall is the longest normal interval between two confirmations that this server is still the leader. After a
	// longer one, the deadlines of the leases are extended, because this server was paused or had no quorum and the
	// holders had no chance to renew.
	leaseStall = time.Second

	// leaseBatch bounds the number of leases in one Raft command. It also bounds their total number of keys, unless the
	// command has only one lease.
	leaseBatch = 4096
)

// leaseKeeper holds the deadlines of a bucket's leases while the local replica leads, and ends the leases that are due.
// Deadlines exist only here, on the monotonic clock, so a renewal writes nothing. See docs/dev/adr/0030-leases.md.
type leaseKeeper struct {
	h       *hosted
	running atomic.Bool // the run goroutine is active
	stopped chan struct{}
	stop    sync.Once
	queue   renewalQueue // used on every server, whether it leads or not

	mu        sync.Mutex
	term      uint64 // the Raft term that the fields below belong to
	tookOver  bool   // stream.KindLeaseTakeover is applied, or there was no lease to take over
	deadlines map[string]*leaseDeadline
}

type leaseDeadline struct {
	at      time.Time
	ttl     time.Duration
	renewed bool // in this term
	ending  bool // the lease is being ended, so renewals must be refused
	listed  bool // seen by the check in progress
}

func newLeaseKeeper(h *hosted) part {
	h.leases = &leaseKeeper{h: h, stopped: make(chan struct{})}
	return h.leases
}

func (k *leaseKeeper) Updated() { k.wake() }
func (k *leaseKeeper) Applied() { k.wake() }
func (k *leaseKeeper) Stop()    { k.stop.Do(func() { close(k.stopped) }) }

func (k *leaseKeeper) LeaderChanged() {
	if m := k.h.stream.Machine(); m != nil {
		k.mu.Lock()
		k.enter(k.h.stream.Term(), m)
		k.mu.Unlock()
	}
	k.wake()
}

// enter reports whether this server is the leader in the given Raft term, and discards lease deadlines from any earlier
// term. k.mu is held.
func (k *leaseKeeper) enter(term uint64, m *stream.Stream) bool {
	if term != k.h.stream.Term() {
		return false
	}
	if term != k.term {
		k.term, k.tookOver, k.deadlines = term, m.Leases().Len() == 0, make(map[string]*leaseDeadline)
	}
	return term != 0
}

// work returns the bucket's local state machine if this server leads the bucket and has leases to check, and otherwise
// nil.
func (k *leaseKeeper) work() *stream.Stream {
	m := k.h.stream.Machine()
	if m == nil || m.Leases().Len() == 0 || !k.h.stream.IsLeader() || m.Config().Restoring() || m.Config().Sealed {
		return nil
	}
	return m
}

func (k *leaseKeeper) wake() {
	if !k.running.Load() && k.work() != nil && !k.running.Swap(true) {
		go k.run()
	}
}

func (k *leaseKeeper) run() {
	r := leaseCheck{k: k, confirmed: time.Now(), sessions: sessionCensus{h: k.h, stopped: k.stopped}}
	for m := k.work(); m != nil; m = k.work() {
		r.run(m, k.h.stream.Term())
		select {
		case <-k.stopped:
			return
		case <-time.After(leaseRound):
		}
	}
	k.running.Store(false)
	k.wake() // A lease may have been granted since the last call to work.
}

// deadline returns when a lease expires. A new leader does not know when the lease was last renewed, so it restarts the
// TTL. After stream.LeaseExtensionsMax restarts without a renewal, it uses the deadline in the Raft log instead. k.mu
// is held.
func (k *leaseKeeper) deadline(l *stream.Lease, ttl time.Duration, now time.Time) *leaseDeadline {
	d := k.deadlines[l.ID]
	if d == nil {
		d = &leaseDeadline{at: now.Add(ttl)}
		if l.Extensions > stream.LeaseExtensionsMax && !planted.LeaseImmortal.On() {
			d.at = now.Add(min(time.Duration(l.Until-k.h.stream.LogTime()), ttl))
		}
		k.deadlines[l.ID] = d
	}
	d.ttl = ttl
	return d
}

// confirm calls done(nil) once a majority has confirmed that this server still leads in the term.
func (k *leaseKeeper) confirm(term uint64, done func(error)) {
	k.h.stream.ReadKey("", func(err error) {
		if err == nil && k.h.stream.Term() != term {
			err = cluster.ErrUnavailable
		}
		done(err)
	})
}

// describe returns the leases as clients see them. ok is false if this server does not lead.
func (k *leaseKeeper) describe(m *stream.Stream, leases []stream.Lease) (all []api.LeaseInfo, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.enter(k.h.stream.Term(), m) {
		return nil, false
	}
	all = make([]api.LeaseInfo, len(leases))
	for i, l := range leases {
		ttl := l.Lifetime(m.Config())
		all[i] = api.LeaseInfo{ID: l.ID, TTL: ttl, Remaining: ttl, Keys: l.Keys, Session: l.Session()}
		if d := k.deadlines[l.ID]; d != nil {
			all[i].Remaining = min(max(time.Until(d.at), 0), ttl)
		}
	}
	return all, true
}

// leaseCheck is the periodic check of a bucket's leases. It belongs to the keeper's goroutine.
type leaseCheck struct {
	k         *leaseKeeper
	confirmed time.Time // when leadership was last confirmed
	leases    []stream.Lease
	sessions  sessionCensus

	// No lease can expire before idleUntil, so checks are skipped until then. They resume sooner if the Raft term or
	// the lease table's version differs from the values saved here.
	term, version uint64
	idleUntil     time.Time
}

// run checks all leases once. Whatever fails is tried again by the next run.
func (r *leaseCheck) run(m *stream.Stream, term uint64) {
	if !r.takeOver(m, term) {
		return
	}
	confirm := func(done func(error)) { r.k.confirm(term, done) }
	if term == r.term && m.Leases().Version() == r.version && time.Now().Before(r.idleUntil) {
		if !r.await(confirm) {
			return
		}
		if now := time.Now(); now.Sub(r.confirmed) <= leaseStall {
			r.confirmed = now
			return
		}
	}
	r.term, r.version, r.idleUntil = term, m.Leases().Version(), time.Time{}
	r.leases = m.Leases().Append(r.leases[:0])
	held, binds := r.sessions.take(r.leases)
	if !r.await(confirm) {
		return
	}
	due, renewed := r.review(m, term, held)
	for some := range slices.Chunk(binds, leaseBatch) {
		r.commit(term, stream.EncodeSessionBind(some))
	}
	for some := range slices.Chunk(renewed, leaseBatch) {
		r.commit(term, stream.EncodeLeases(stream.KindLeaseRenewed, some...))
	}
	for len(due) > 0 {
		var ids []string
		for size := 0; len(due) > 0 && (size == 0 || size+due[0].Keys < leaseBatch); due = due[1:] {
			ids, size = append(ids, due[0].ID), size+1+due[0].Keys
		}
		if !r.commit(term, stream.EncodeLeases(stream.KindLeaseExpire, ids...)) {
			return
		}
		r.k.mu.Lock()
		for _, id := range ids { // Forget the deadlines, because a connection may start a new session with the same id.
			delete(r.k.deadlines, id)
		}
		r.k.mu.Unlock()
	}
}

// takeOver commits a command that records that a new leader has restarted the TTLs of all leases. It does so once per
// term, and reports whether the command is committed.
func (r *leaseCheck) takeOver(m *stream.Stream, term uint64) bool {
	k := r.k
	k.mu.Lock()
	leads, done := k.enter(term, m), k.tookOver
	k.mu.Unlock()
	if !leads || done {
		return leads
	}
	if !r.commit(term, stream.EncodeLeases(stream.KindLeaseTakeover)) {
		return false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.term == term {
		k.tookOver = true
	}
	return true
}

// review checks every lease against its deadline. held contains the ids of the sessions that have an open connection.
// due lists the expired leases. renewed lists the leases that were renewed after a leader change, so their count of TTL
// restarts (Extensions) must be reset.
func (r *leaseCheck) review(m *stream.Stream, term uint64, held map[string]bool) (due []stream.Lease, renewed []string) {
	k := r.k
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.enter(term, m) {
		return nil, nil
	}
	// Add the check interval to the session TTL. The TTL should count from the disconnect, and a client that is
	// connected now may disconnect just before the next check.
	now, sessionTTL := time.Now(), m.Config().SessionTTL()+leaseRound
	if gap := now.Sub(r.confirmed); gap > leaseStall {
		for _, d := range k.deadlines {
			d.at = now.Add(min(d.at.Sub(now)+gap-leaseRound, d.ttl))
		}
	}
	r.confirmed, r.idleUntil = now, now.Add(api.LeaseTTLMax)
	for i := range r.leases {
		l, ttl := &r.leases[i], r.leases[i].TTL
		if l.Session() {
			ttl = sessionTTL
		}
		d := k.deadline(l, ttl, now)
		if d.listed = true; l.Session() && held[l.ID] {
			d.at, d.renewed, d.ending = now.Add(ttl), true, false
		}
		switch {
		case d.ending || !now.Before(d.at):
			d.ending, due = true, append(due, *l)
		case d.renewed && l.Extensions > 0:
			renewed = append(renewed, l.ID)
		}
		if l.Session() || l.Extensions > 0 || d.ending {
			r.idleUntil = now
		} else if d.at.Before(r.idleUntil) {
			r.idleUntil = d.at
		}
	}
	// Drop the deadlines of leases that this check did not see. That may include a lease that was granted during the
	// check, which is safe because it then gets a new, later deadline.
	maps.DeleteFunc(k.deadlines, func(_ string, d *leaseDeadline) bool {
		gone := !d.listed
		d.listed = false
		return gone
	})
	return due, renewed
}

// commit proposes a command that is valid only in the given Raft term, and reports whether it was applied.
func (r *leaseCheck) commit(term uint64, command []byte) bool {
	h := r.k.h
	return r.await(func(done func(error)) {
		h.stream.ProposeIn(term, command, cluster.WaiterFunc(func(result any, err error) {
			if applied, ok := result.(*stream.Result); ok && err == nil {
				if applied.Err != nil {
					err = applied.Err
				} else if len(applied.Republish) > 0 {
					h.svc.replies.republish(h.account, applied.Republish)
				}
			}
			done(err)
		}))
	})
}

// await reports whether an asynchronous call succeeded.
func (r *leaseCheck) await(begin func(done func(error))) bool {
	outcome := make(chan error, 1)
	begin(func(err error) { outcome <- err })
	select {
	case err := <-outcome:
		return err == nil
	case <-r.k.stopped:
		return false
	}
}
