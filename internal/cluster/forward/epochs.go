package forward

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// drainTimeout is how long a sender waits for replies from one server before it sends a group's commands to another.
// The timeout is needed because a stopped or partitioned server never replies, whereas a live one refuses immediately.
const drainTimeout = 250 * time.Millisecond

// epochMin rate-limits the resending of redirected commands, because servers that do not yet know the leader may
// redirect them back and forth. If sending to a server began less than epochMin ago, the commands that it redirects
// wait for the router's next tick. A redirect that names a later Raft term is followed immediately.
const epochMin = 25 * time.Millisecond

// A client's commands are stored in the order it sent them, even if it pipelines them and the network delays some. Three
// rules guarantee this:
//
//   - A command names a term whose leader is already elected, and is proposed only in that term. The leader of another
//     term therefore cannot commit a later command before it.
//   - Within a term, the leader accepts a sender's commands only in ascending (epoch, order); see receivedEpochs.
//   - A returned command is not resent if a later one may have been stored; see sentEpoch.floor.

// sentEpoch tracks the commands of one group that are in flight to another server.
//
// An epoch is a run of commands that are sent to the same destination. Once the destination returns one of them
// unproposed, it also returns all later ones, so they can be resent in order. The returned commands start the next
// epoch once the outcomes of all other commands are known. If that takes longer than drainTimeout, the epoch is
// abandoned.
type sentEpoch struct {
	count  atomic.Int32             // commands of this epoch in flight; changed under the lock
	silent func(server uint64) bool // see Network.Silent; nil counts as false

	sync.Mutex
	dest    destination
	epoch   uint64 // 0 before the first epoch
	started time.Time
	ended   bool      // the epoch accepts no more commands
	since   time.Time // when the next epoch started waiting for this one to drain; zero if none is waiting
	last    int64     // order of the last command sent
	floor   int64     // order of the last command that may be stored; earlier commands must not be resent
}

// idle reports whether nothing is in flight.
func (e *sentEpoch) idle() bool { return e.count.Load() == 0 }

// drained is like drainedLocked, but takes the lock.
func (e *sentEpoch) drained() bool {
	e.Lock()
	defer e.Unlock()
	return e.drainedLocked(time.Now())
}

// drainedLocked reports whether no commands are in flight. Once their replies have been awaited for drainTimeout, or if
// their server has been silent for longer anyway, it gives up on them and returns true; those commands are then never
// resent.
func (e *sentEpoch) drainedLocked(now time.Time) bool {
	if e.count.Load() == 0 {
		return true
	}
	if e.since.IsZero() {
		e.since = now
	}
	if now.Sub(e.since) < drainTimeout && (e.silent == nil || !e.silent(e.dest.to)) {
		return false
	}
	e.floor, e.ended = max(e.floor, e.last), true
	e.count.Store(0)
	return true
}

// overtaken reports whether the command at the given position in the send order must not be resent, because it or a
// later command may already be stored.
func (e *sentEpoch) overtaken(order int64) bool {
	if order == 0 {
		return false
	}
	e.Lock()
	defer e.Unlock()
	return order <= e.floor
}

// add counts a command as in flight to w. If the current epoch (see sentEpoch) has ended or has another destination,
// add starts a new one, but returns false while the old one still awaits replies. The caller holds the lock.
func (e *sentEpoch) add(w destination, now time.Time) bool {
	if e.epoch == 0 || e.ended || e.dest != w {
		if !e.drainedLocked(now) {
			return false
		}
		e.dest, e.epoch, e.started, e.ended = w, e.epoch+1, now, false
		e.count.Store(0)
	}
	e.since = time.Time{}
	e.count.Add(1)
	return true
}

// current reports whether the given epoch (see sentEpoch) is the latest one and still has commands in flight. Only then
// may its commands be resent.
func (e *sentEpoch) current(epoch uint64) bool {
	e.Lock()
	defer e.Unlock()
	return e.epoch == epoch && e.count.Load() > 0
}

// done records a command's outcome, and reports whether the epoch has no more commands in flight. The stored argument
// is the command's position in the send order if it may have been stored, and 0 otherwise. If over is true, the epoch
// accepts no new commands.
func (e *sentEpoch) done(epoch uint64, stored int64, over bool) (last bool) {
	e.Lock()
	defer e.Unlock()
	if e.epoch != epoch || e.count.Load() == 0 {
		return false
	}
	e.floor = max(e.floor, stored)
	if over {
		e.ended = true
		if e.since.IsZero() {
			e.since = time.Now()
		}
	}
	return e.count.Add(-1) == 0
}

// due reports whether redirected commands may be resent immediately to the leader of the given term. Otherwise they
// wait for the router's next tick; see epochMin.
func (e *sentEpoch) due(term uint64, now time.Time) bool {
	e.Lock()
	defer e.Unlock()
	return term > e.dest.term || now.Sub(e.started) > epochMin
}

// receivedEpochs keeps a group's forwarded commands in order. It tracks the last command received from each sending
// process.
type receivedEpochs struct {
	sync.Mutex
	bySender map[uint64]*receivedEpoch // by incarnation
}

// receivedEpoch is the position, in send order, of the latest command received from one process.
type receivedEpoch struct {
	from         uint64 // the server that delivered its first command
	term         uint64 // the highest term it has named
	epoch, order uint64
	rejected     bool // a command of this epoch was returned
}

// admit reports whether a forwarded command may be proposed. It returns false if a later command from the same sender
// has already arrived, or if an earlier one of the same epoch was returned to the sender. The caller holds the lock.
func (e *receivedEpochs) admit(from uint64, h *commandHeader, g Group) bool {
	was := e.bySender[h.incarnation]
	switch {
	case was == nil:
		was = e.begin(from, h.incarnation, g.Status().Term)
	case h.epoch < was.epoch, h.epoch == was.epoch && (was.rejected || h.order < was.order):
		return false
	}
	was.term, was.epoch, was.order, was.rejected = max(was.term, h.term), h.epoch, h.order, false
	return true
}

// begin starts tracking the command order of a new sending process. It also drops the records of senders whose last
// command was for an earlier Raft term. Older releases send no term, so their record is dropped when a new process on
// the same server starts sending.
func (e *receivedEpochs) begin(from, incarnation, term uint64) *receivedEpoch {
	if e.bySender == nil {
		e.bySender = make(map[uint64]*receivedEpoch)
	}
	maps.DeleteFunc(e.bySender, func(_ uint64, o *receivedEpoch) bool {
		if o.term == anyTerm {
			return o.from == from
		}
		return o.term < term
	})
	e.bySender[incarnation] = &receivedEpoch{from: from}
	return e.bySender[incarnation]
}

// reject refuses all further commands of the epoch.
func (e *receivedEpochs) reject(incarnation, epoch uint64) {
	e.Lock()
	defer e.Unlock()
	if was := e.bySender[incarnation]; was != nil && was.epoch == epoch {
		was.rejected = true
	}
}

// unroutedEpochs keeps forwarded commands in order while their Raft group is being created on this server. Once a
// command is refused because the group is unknown, the rest of the sender's epoch (see sentEpoch) is refused too, so
// that no later command overtakes it. An entry expires once the sender has timed out.
type unroutedEpochs struct {
	nonEmpty atomic.Bool // until is not empty; lets most commands skip the lock

	sync.Mutex
	until map[epochKey]time.Time
}

type epochKey struct{ from, incarnation, group, epoch uint64 }

func (u *unroutedEpochs) reject(k epochKey, now time.Time) {
	u.Lock()
	defer u.Unlock()
	if u.until == nil {
		u.until = make(map[epochKey]time.Time)
	}
	u.until[k] = now.Add(ReplyTimeout)
	u.nonEmpty.Store(true)
}

func (u *unroutedEpochs) isRejected(k epochKey) bool {
	if !u.nonEmpty.Load() {
		return false
	}
	u.Lock()
	defer u.Unlock()
	_, ok := u.until[k]
	return ok
}

func (u *unroutedEpochs) expire(now time.Time) {
	u.Lock()
	defer u.Unlock()
	maps.DeleteFunc(u.until, func(_ epochKey, until time.Time) bool { return until.Before(now) })
	u.nonEmpty.Store(len(u.until) > 0)
}
