package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

const (
	// A delete waits for space while the previous one was proposed less than spaceWait ago. With pageTime, that stays
	// below the clients' default timeout. No command waits longer than heldMax.
	spaceWait = quota.SpaceWait
	heldMax   = forward.ReplyTimeout - time.Second
	spacePoll = 10 * time.Millisecond

	heldBytesMax = 32 << 20
	heldOverhead = 256 // bytes of memory per held command, beyond its encoding

	// expirySpaceWait is how long an expiry waits for the space of one step before it gives up undo values.
	expirySpaceWait = 5 * time.Second
)

// removalGate holds a leader's commands, in order, while a removal waits for disk space.
type removalGate struct {
	holding     atomic.Bool               // held is not empty
	expiryShort atomic.Pointer[time.Time] // since when expiry has lacked space

	mu    sync.Mutex
	held  []gated
	bytes int
	moved time.Time // when the queue began, or a removal last fitted
}

// gated is a command on its way to the local replica.
type gated struct {
	stream.Proposal
	replica *replica.Replica
	term    uint64
	cost    replica.Cost
	waiter  Waiter

	copies  int64 // bytes for the retention window
	counted int64 // if not 0, copies is only an upper bound, because the count stopped at this limit
	ofLock  bool  // a write that releases a client-side lock: it keeps its order, but is never refused
	arrived time.Time
}

// isPut reports whether the command stores a value. A put needs space only on the leader and a majority.
func (c *gated) isPut() bool { return c.Stores() && !onlyMarkers(&c.Proposal) }

// retainsOnDisk returns the local state machine if its removals need disk space, and otherwise nil.
func (s *Stream) retainsOnDisk() *stream.Stream {
	if m := s.Machine(); m != nil && m.CopiesRemovals() && s.Config().Storage != api.MemoryStorage {
		return m
	}
	return nil
}

// gatesRemovals reports whether commands must be proposed with proposeGated. s may be nil.
func (s *Stream) gatesRemovals() bool {
	return s != nil && (s.gate.holding.Load() || s.c.upkeep.removals.Scarce() && s.retainsOnDisk() != nil && s.leads())
}

// proposeGated charges a command for the values that it copies into the retention window, and proposes it now or once
// they fit. The waiter is called only if it returns nil.
func (s *Stream) proposeGated(c gated, mayWait bool) error {
	u, g, q := s.c.upkeep, &s.gate, s.diskQuorum()
	q.MajorityOnly = c.isPut()
	c.Proposal = c.WithoutUndoBudget() // A former leader may have returned the command.
	room := u.removals.Left(q)
	c.estimate(s, room, max(room.Last, quota.SmallRemovalBytes))
	if c.Urgency() == stream.Immediate {
		return s.proposeUrgent(c, q)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	c.arrived = time.Now()
	switch {
	case len(g.held) == 0 && c.ofLock:
		return s.proposeUrgent(c, q)
	case len(g.held) == 0 && (c.copies == 0 || u.removals.Take(q, c.copies, false, c.arrived)):
		return s.proposeCharged(c)
	case !mayWait:
		return ErrNoSpace
	case g.bytes > heldBytesMax && !c.ofLock:
		return ErrOverloaded
	case s.c.Ctx.Err() != nil:
		return ErrUnavailable
	case len(g.held) == 0:
		g.moved = c.arrived
		g.holding.Store(true)
		s.c.Go(s.releaseHeld)
	}
	c.Proposal, c.term = stream.Proposal{Encoded: c.AppendTo(nil)}, cmp.Or(c.term, c.replica.Status().Term)
	g.held, g.bytes = append(g.held, c), g.bytes+c.Len()+heldOverhead
	return nil
}

// estimate counts the command's copies up to limit, unless the room is ample. Like routed.reserve, it must not panic.
func (c *gated) estimate(s *Stream, room quota.RemovalRoom, limit int64) {
	defer panics.Contain(s.c.opts.Logger, "admission")
	c.copies, c.counted = 0, 0
	if m := s.retainsOnDisk(); m != nil && room != quota.Ample {
		e := m.Copies(&c.Proposal, room.Paced, limit)
		c.copies, c.ofLock = e.Bytes, e.OfLock
		if e.Rough {
			c.counted = limit
		}
	}
}

// proposeUrgent proposes a command that cannot be refused. It gives up the undo values that do not fit.
func (s *Stream) proposeUrgent(c gated, q quota.DiskQuorum) error {
	if budget := s.c.upkeep.removals.TakeUrgent(q, c.copies); budget < c.copies {
		c.Proposal, c.copies = c.WithUndoBudget(budget), budget
	}
	return s.proposeCharged(c)
}

// proposeCharged proposes a command whose copies have been charged.
func (s *Stream) proposeCharged(c gated) error {
	space := &s.c.upkeep.removals
	if c.copies > 0 {
		m := s.Machine()
		c.waiter = &removalCharge{Waiter: c.waiter, space: space, machine: m, bytes: c.copies, before: m.CopiedBytes()}
	}
	err := c.replica.ProposeFunc(c.term, c.Len(), c.cost, c.AppendTo, c.waiter)
	if err != nil {
		space.Settle(c.copies, 0)
	}
	return err
}

// removalCharge is a Waiter that settles a command's charge.
type removalCharge struct {
	Waiter
	space         *quota.RemovalSpace
	machine       *stream.Stream
	bytes, before int64
}

func (w *removalCharge) Done(result any, err error) {
	w.space.Settle(w.bytes, min(w.bytes, w.machine.CopiedBytes()-w.before))
	w.Waiter.Done(result, err)
}

// Unwrap implements forward.Wrapper. It cancels the charge, because the command was not proposed.
func (w *removalCharge) Unwrap() Waiter {
	w.space.Settle(w.bytes, 0)
	return w.Waiter
}

// releaseHeld proposes or refuses the held commands, until none is left.
func (s *Stream) releaseHeld() {
	defer env{s.c}.TurnEnd()
	for g, empty := &s.gate, false; !empty; {
		s.recountFirstHeld()
		g.mu.Lock()
		c := g.held[0]
		waits, err := s.tryHeld(c, time.Now())
		if !waits {
			g.held[0] = gated{}
			g.held, g.bytes = g.held[1:], g.bytes-c.Len()-heldOverhead
			empty = len(g.held) == 0
			g.holding.Store(!empty)
		}
		g.mu.Unlock()
		if errors.Is(err, replica.ErrNotLeader) || errors.Is(err, replica.ErrReturning) {
			err = ErrUnavailable // Later commands may have reached the next leader already.
		}
		if err != nil {
			c.replica.Reserve(-c.cost.Reserved)
			c.waiter.Done(nil, err)
		}
		if waits {
			env{s.c}.TurnEnd()
			s.c.upkeep.awaitSpace()
		}
	}
}

// recountFirstHeld replaces a rough estimate once the command may fit. It reads values, so it does not hold the lock.
func (s *Stream) recountFirstHeld() {
	g := &s.gate
	g.mu.Lock()
	c := g.held[0]
	g.mu.Unlock()
	if c.counted == 0 {
		return
	}
	if room := s.c.upkeep.removals.Left(s.diskQuorum()); room.Last > c.counted {
		c.estimate(s, room, math.MaxInt64)
		g.mu.Lock()
		g.held[0] = c
		g.mu.Unlock()
	}
}

// tryHeld proposes the first held command, unless it waits or is refused. The caller holds the gate's lock.
func (s *Stream) tryHeld(c gated, now time.Time) (waits bool, err error) {
	g, q := &s.gate, s.diskQuorum()
	q.MajorityOnly = c.isPut() || now.Sub(c.arrived) >= spaceWait
	overdue := now.Sub(g.moved) >= spaceWait || now.Sub(c.arrived) >= heldMax
	switch {
	case s.c.Ctx.Err() != nil || s.gone.Load() || !s.leads():
		return false, ErrUnavailable
	case c.copies == 0 || s.retainsOnDisk() == nil: // The operator may have shrunk the window meanwhile.
		c.copies = 0
		return false, s.proposeCharged(c)
	case c.ofLock:
		return false, s.proposeUrgent(c, q)
	case s.c.upkeep.removals.Take(q, c.copies, now.Sub(g.moved) >= spaceWait && c.Urgency() == stream.Refusable, now):
		g.moved = now
		return false, s.proposeCharged(c)
	case !overdue:
		return true, nil
	case c.Urgency() == stream.Refusable:
		return false, s.errNoUndoSpace()
	}
	return false, s.proposeUrgent(c, q)
}

func (s *Stream) errNoUndoSpace() *api.Error {
	bucket, _ := kv.BucketName(s.Name())
	refused := *api.ErrInsufficientResources
	refused.Description += fmt.Sprintf(": %s; shrink the window (cleat kv edit %s --retain-bytes 1MB), or purge the keys",
		api.NoUndoSpace, bucket)
	return &refused
}

// awaitSpace asks maintenance to reclaim space, and pauses.
func (u *upkeep) awaitSpace() {
	u.spaceWanted.Store(true)
	loop.Sleep(u.c.Ctx, spacePoll)
}

// expiryStepsThatFit returns how many expiry steps the disks have room for, at most limit.
func (s *Stream) expiryStepsThatFit(limit int) int {
	m, space := s.retainsOnDisk(), &s.c.upkeep.removals
	if m == nil || !space.Scarce() {
		return limit
	}
	step, room := m.StepCopies(), space.Left(s.diskQuorum())
	if step <= room.Urgent && room.Paced > 0 {
		return int(min(int64(limit), max(1, room.Paced/max(3*step, 1))))
	}
	return 0
}

// expiryAwaitsSpace reports whether the next expiry step should wait, because it would give up undo values although space
// may still return.
func (s *Stream) expiryAwaitsSpace() bool {
	short := &s.gate.expiryShort
	if s.expiryStepsThatFit(1) > 0 {
		short.Store(nil)
		return false
	}
	since := cmp.Or(short.Load(), new(time.Now()))
	short.Store(since)
	return time.Since(*since) < expirySpaceWait && s.overdue()
}

// reviewExpiryShortage ends a shortage once space has returned, even if nothing expires meanwhile, so that the next one
// gets its own wait.
func (s *Stream) reviewExpiryShortage() {
	if short := &s.gate.expiryShort; short.Load() != nil && s.expiryStepsThatFit(1) > 0 {
		short.Store(nil)
	}
}

// pauseExpiry takes the place of an expiry step that waits for space. A step without removals lets the waiting reads skip
// the expired keys, and trims the window.
func (s *Stream) pauseExpiry(reads bool) error {
	if !reads && !s.windowDue() {
		s.c.upkeep.awaitSpace()
		return errBacklog
	}
	_, err := s.commit(stream.EncodeExpireSome(0))
	return cmp.Or(err, errBacklog)
}
