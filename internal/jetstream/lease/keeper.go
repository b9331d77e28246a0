// Package lease tracks the deadlines of a bucket's leases and sessions on the bucket's leader. It renews them, asks all
// servers which sessions still have a connection, and proposes the expiry of those whose deadline has passed.
//
// The leases themselves and their keys are replicated state in package stream. Package jetstream serves the lease API
// and forwards each request to the leader. The read leases of package replica are unrelated.
package lease

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/dismiss"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/stream"
)

const (
	// checkEvery is the pause between two checks of a bucket's leases.
	checkEvery = 200 * time.Millisecond

	// stallAfter is the longest normal interval between two confirmations that this server is still the leader. After a
	// longer one, the deadlines of the leases are extended, because this server was paused or had no quorum and the
	// holders had no chance to renew.
	stallAfter = time.Second

	// commandLeasesMax bounds the number of leases in one Raft command. It also bounds their total number of keys, unless the
	// command has only one lease.
	commandLeasesMax = 4096
)

// Keeper holds the deadlines of a bucket's leases while the local replica leads, and ends the leases that are due.
// Deadlines exist only here, on the monotonic clock, so a renewal writes nothing. See docs/dev/adr/0030-leases.md.
type Keeper struct {
	stream  *cluster.Stream
	opts    Options
	running atomic.Bool // the run goroutine is active
	stopped chan struct{}
	stop    sync.Once
	polls   polls

	mu        sync.Mutex
	term      uint64 // the Raft term that the fields below belong to
	tookOver  bool   // stream.KindLeaseTakeover is applied, or there was no lease to take over
	deadlines map[string]*deadline
}

type deadline struct {
	at      time.Time
	ttl     time.Duration
	renewed bool // in this term
	ending  bool // the lease is being ended, so renewals must be refused
	listed  bool // seen by the check in progress
}

// Options are what a Keeper needs from its server.
type Options struct {
	Broker *broker.Broker    // lists this server's client connections
	Remote *forward.Requests // reaches the other servers; nil if there are none
	Peers  func() []uint64   // returns the ids of the other servers

	// Dismiss is told which connections hold a session, and whose session has ended. It may be nil.
	Dismiss *dismiss.Service

	// Republish publishes the delete markers of expired keys to the bucket's republish subjects.
	Republish func([]*stream.Republished)
}

// NewKeeper returns the keeper of a bucket. It runs a goroutine only while the local replica leads and has leases.
func NewKeeper(cs *cluster.Stream, o Options) *Keeper {
	return &Keeper{stream: cs, opts: o, stopped: make(chan struct{})}
}

// Updated is called after the stream's configuration has changed.
func (k *Keeper) Updated() { k.wake() }

// Applied is called after commands were applied, which may have granted the first lease or ended a session.
func (k *Keeper) Applied() {
	if m := k.stream.Machine(); m != nil && k.opts.Dismiss != nil {
		if ended := m.Leases().TakeEnded(); len(ended) > 0 {
			k.opts.Dismiss.Ended(ownersOf(ended))
		}
	}
	k.wake()
}

// Stop ends the keeper.
func (k *Keeper) Stop() {
	k.stop.Do(func() { close(k.stopped) })
	k.polls.interrupt(true)
}

// LeaderChanged discards the deadlines of an earlier term, and answers the requests that wait for locks.
func (k *Keeper) LeaderChanged() {
	k.polls.interrupt(false)
	if m := k.stream.Machine(); m != nil {
		k.mu.Lock()
		k.enter(k.stream.Term(), m)
		k.mu.Unlock()
	}
	k.wake()
}

// enter reports whether this server is the leader in the given Raft term, and discards lease deadlines from any earlier
// term. k.mu is held.
func (k *Keeper) enter(term uint64, m *stream.Stream) bool {
	if term != k.stream.Term() {
		return false
	}
	if term != k.term {
		k.term, k.tookOver, k.deadlines = term, m.Leases().Len() == 0, make(map[string]*deadline)
	}
	return term != 0
}

// work returns the bucket's local state machine if this server leads the bucket and has leases to check, and otherwise
// nil.
func (k *Keeper) work() *stream.Stream {
	m := k.stream.Machine()
	if m == nil || m.Leases().Len() == 0 || !k.stream.IsLeader() || m.Config().Restoring() || m.Config().Sealed {
		return nil
	}
	return m
}

func (k *Keeper) wake() {
	if !k.running.Load() && k.work() != nil && !k.running.Swap(true) {
		go k.run()
	}
}

func (k *Keeper) run() {
	r := check{k: k, confirmed: time.Now(), sessions: sessionCensus{stream: k.stream, opts: &k.opts, stopped: k.stopped}}
	for m := k.work(); m != nil; m = k.work() {
		r.run(m, k.stream.Term())
		select {
		case <-k.stopped:
			return
		case <-time.After(checkEvery):
		}
	}
	k.running.Store(false)
	k.wake() // A lease may have been granted since the last call to work.
}

// deadline returns when a lease expires. A new leader does not know when the lease was last renewed, so it restarts the
// TTL. After stream.LeaseExtensionsMax restarts without a renewal, it uses the deadline in the Raft log instead. k.mu
// is held.
func (k *Keeper) deadline(l *stream.Lease, ttl time.Duration, now time.Time) *deadline {
	d := k.deadlines[l.ID]
	if d == nil {
		d = &deadline{at: now.Add(ttl)}
		if l.Extensions > stream.LeaseExtensionsMax && !planted.LeaseImmortal.On() {
			d.at = now.Add(min(time.Duration(l.Until-k.stream.LogTime()), ttl))
		}
		k.deadlines[l.ID] = d
	}
	d.ttl = ttl
	return d
}

// confirm calls done(nil) once a majority has confirmed that this server still leads in the term.
func (k *Keeper) confirm(term uint64, done func(error)) {
	k.stream.ReadKey("", func(err error) {
		if err == nil && k.stream.Term() != term {
			err = cluster.ErrUnavailable
		}
		done(err)
	})
}

// Describe returns the leases in their API form. ok is false if this server is not the leader.
func (k *Keeper) Describe(m *stream.Stream, leases []stream.Lease) (all []api.LeaseInfo, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.enter(k.stream.Term(), m) {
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

// check is the periodic check of a bucket's leases. It belongs to the keeper's goroutine.
type check struct {
	k         *Keeper
	confirmed time.Time // when leadership was last confirmed
	leases    []stream.Lease
	sessions  sessionCensus
	heirs     heirReview

	// No lease can expire before idleUntil, so checks are skipped until then. They resume sooner if the Raft term or
	// the lease table's version differs from the values saved here.
	term, version uint64
	idleUntil     time.Time
}

// run checks all leases once. Whatever fails is tried again by the next run.
func (r *check) run(m *stream.Stream, term uint64) {
	if !r.takeOver(m, term) {
		return
	}
	confirm := func(done func(error)) { r.k.confirm(term, done) }
	if term == r.term && m.Leases().Version() == r.version && time.Now().Before(r.idleUntil) {
		if !r.await(confirm) {
			return
		}
		if now := time.Now(); now.Sub(r.confirmed) <= stallAfter {
			r.confirmed = now
			return
		}
	}
	r.term, r.version, r.idleUntil = term, m.Leases().Version(), time.Time{}
	r.leases = m.Leases().Append(r.leases[:0])
	r.sessions.announce(r.leases, r.version)
	held, binds := r.sessions.take(r.leases)
	if !r.await(confirm) {
		return
	}
	abandoned := r.heirs.abandoned(r.k, m.Leases(), held)
	maps.DeleteFunc(held, func(id string, _ bool) bool { return abandoned[id] })
	due, renewed := r.review(m, term, held)
	binds = append(binds, disown(due, abandoned, r.k.stream.LogTime())...)
	for some := range slices.Chunk(binds, commandLeasesMax) {
		r.commit(term, stream.EncodeSessionBind(some))
	}
	for some := range slices.Chunk(renewed, commandLeasesMax) {
		r.commit(term, stream.EncodeLeases(stream.KindLeaseRenewed, some...))
	}
	for len(due) > 0 {
		var ids []string
		for size := 0; len(due) > 0 && (size == 0 || size+due[0].Keys < commandLeasesMax); due = due[1:] {
			ids, size = append(ids, due[0].ID), size+1+due[0].Keys
		}
		if !r.expire(m, term, ids) {
			return
		}
	}
}

// expire ends leases, and reports whether all have ended. Leases with large values take several commands, which are in
// flight together.
func (r *check) expire(m *stream.Stream, term uint64, ids []string) bool {
	var outcomes []<-chan error
	parts := slices.Collect(m.SplitLeases(ids))
	for _, part := range parts {
		outcomes = append(outcomes, r.submit(term, stream.EncodeLeases(stream.KindLeaseExpire, part...)))
	}
	ok := true
	for i, part := range parts {
		if !r.succeeds(outcomes[i]) {
			ok = false
			continue
		}
		r.k.mu.Lock()
		for _, id := range part { // Forget the deadlines, because a connection may start a new session with the same id.
			delete(r.k.deadlines, id)
		}
		r.k.mu.Unlock()
	}
	return ok
}

// takeOver commits a command that records that a new leader has restarted the TTLs of all leases. It does so once per
// term, and reports whether the command is committed.
func (r *check) takeOver(m *stream.Stream, term uint64) bool {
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
func (r *check) review(m *stream.Stream, term uint64, held map[string]bool) (due []stream.Lease, renewed []string) {
	k := r.k
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.enter(term, m) {
		return nil, nil
	}
	// Add the check interval to the session TTL. The TTL should count from the disconnect, and a client that is
	// connected now may disconnect just before the next check.
	now, sessionTTL := time.Now(), m.Config().SessionTTL()+checkEvery
	if gap := now.Sub(r.confirmed); gap > stallAfter {
		for _, d := range k.deadlines {
			d.at = now.Add(min(d.at.Sub(now)+gap-checkEvery, d.ttl))
		}
	}
	r.confirmed, r.idleUntil = now, now.Add(api.LeaseTTLMax)
	for i := range r.leases {
		l, ttl := &r.leases[i], r.leases[i].TTL
		if l.Session() {
			ttl = sessionTTL
		}
		d := k.deadline(l, ttl, now)
		d.listed = true
		if l.Session() && held[l.ID] {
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
	maps.DeleteFunc(k.deadlines, func(_ string, d *deadline) bool {
		gone := !d.listed
		d.listed = false
		return gone
	})
	return due, renewed
}

// commit proposes a command that is valid only in the given Raft term, and reports whether it was applied.
func (r *check) commit(term uint64, command []byte) bool {
	return r.succeeds(r.submit(term, command))
}

// submit is commit without the wait.
func (r *check) submit(term uint64, command []byte) <-chan error {
	outcome := make(chan error, 1)
	r.k.stream.ProposeIn(term, command, cluster.WaiterFunc(func(result any, err error) {
		if applied, ok := result.(*stream.Result); ok && err == nil {
			if applied.Err != nil {
				err = applied.Err
			} else if len(applied.Republish) > 0 {
				r.k.opts.Republish(applied.Republish)
			}
		}
		outcome <- err
	}))
	return outcome
}

// await reports whether an asynchronous call succeeded.
func (r *check) await(begin func(done func(error))) bool {
	outcome := make(chan error, 1)
	begin(func(err error) { outcome <- err })
	return r.succeeds(outcome)
}

func (r *check) succeeds(outcome <-chan error) bool {
	select {
	case err := <-outcome:
		return err == nil
	case <-r.k.stopped:
		return false
	}
}
