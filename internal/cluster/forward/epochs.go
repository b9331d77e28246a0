package forward

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// drainFor is how long a group waits for the outcomes of what it sent to one server before it sends to another one.
// A server that refuses answers at once; from one that is stopped or cut off nothing comes.
const drainFor = 250 * time.Millisecond

// epochMin is how long an epoch must have lasted for the next to begin at once, and not at the next tick, unless that is for a
// later term. Servers may refer to each other until they learn who leads.
const epochMin = 25 * time.Millisecond

// The commands of a client are stored in the order in which it sent them, even if it does not wait for answers, and however long
// the network holds some of them up. Three rules see to that:
//
//   - A command names a term whose leader is elected already, and is proposed in no other. So no command that is sent later can
//     be committed before it by the leader of another term.
//   - Within a term the leader takes the commands of a sender in ascending order of epoch and order, see receivedEpochs.
//   - A command that comes back is not sent again if a later one may be stored, see sentEpoch.floor.

// sentEpoch tracks the commands of one group that are in flight to another server.
//
// Epochs keep the rules from costing refusals. Within one all commands go the same way, and once one is sent back so are the rest.
// The next epoch begins with those, when the outcomes of all others are known. If that takes too long the epoch is abandoned.
type sentEpoch struct {
	count atomic.Int32 // commands of this epoch in flight; changed under the lock

	sync.Mutex
	way   way
	epoch uint64 // 0 before the first
	began time.Time
	ended bool      // it takes no more commands
	since time.Time // the next epoch has waited for this one to drain; zero if it does not
	last  int64     // order of the last command sent
	floor int64     // order of the last command that may be stored: earlier ones are overtaken
}

// idle reports whether nothing is in flight.
func (e *sentEpoch) idle() bool { return e.count.Load() == 0 }

// drained is free for a caller without the lock.
func (e *sentEpoch) drained() bool {
	e.Lock()
	defer e.Unlock()
	return e.free(time.Now())
}

// free reports whether nothing is in flight. It abandons an epoch that was waited for too long. The caller holds the lock.
func (e *sentEpoch) free(now time.Time) bool {
	if e.count.Load() == 0 {
		return true
	}
	if e.since.IsZero() {
		e.since = now
	}
	if now.Sub(e.since) < drainFor {
		return false
	}
	e.floor, e.ended = max(e.floor, e.last), true
	e.count.Store(0)
	return true
}

// overtaken reports whether later commands may be stored already.
func (e *sentEpoch) overtaken(order int64) bool {
	if order == 0 {
		return false
	}
	e.Lock()
	defer e.Unlock()
	return order <= e.floor
}

// add counts a command, in a new epoch if need be, or reports that it has to wait. The caller holds the lock.
func (e *sentEpoch) add(w way, now time.Time) bool {
	if e.epoch == 0 || e.ended || e.way != w {
		if !e.free(now) {
			return false
		}
		e.way, e.epoch, e.began, e.ended = w, e.epoch+1, now, false
		e.count.Store(0)
	}
	e.since = time.Time{}
	e.count.Add(1)
	return true
}

// current reports whether what was sent in an epoch may still be sent again.
func (e *sentEpoch) current(epoch uint64) bool {
	e.Lock()
	defer e.Unlock()
	return e.epoch == epoch && e.count.Load() > 0
}

// done notes an outcome, and reports whether it was the last. stored is the order of the command if it may be stored, else 0.
// over: the rest of the epoch will come back, or is lost.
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

// due reports whether an epoch for a term may begin at once, see epochMin.
func (e *sentEpoch) due(term uint64, now time.Time) bool {
	e.Lock()
	defer e.Unlock()
	return term > e.way.term || now.Sub(e.began) > epochMin
}

// receivedEpochs has, for one group, how far each process that forwards commands here has come.
type receivedEpochs struct {
	sync.Mutex
	of map[uint64]*receivedEpoch // by life
}

// receivedEpoch is the last epoch that a process sent commands of.
type receivedEpoch struct {
	from         uint64 // the server that its first command came from
	term         uint64 // the highest that it has named
	epoch, order uint64
	shut         bool // one was sent back
}

// admit reports whether a command may be proposed. The caller holds the lock.
func (e *receivedEpochs) admit(from uint64, h *commandHead, g Group) bool {
	was := e.of[h.life]
	switch {
	case was == nil:
		was = e.begin(from, h.life, g.Status().Term)
	case h.epoch < was.epoch, h.epoch == was.epoch && (was.shut || h.order < was.order):
		return false
	}
	was.term, was.epoch, was.order, was.shut = max(was.term, h.term), h.epoch, h.order, false
	return true
}

// begin adds a process. It forgets those whose terms are over, and the one before it on its server if that named no terms.
func (e *receivedEpochs) begin(from, life, term uint64) *receivedEpoch {
	if e.of == nil {
		e.of = make(map[uint64]*receivedEpoch)
	}
	maps.DeleteFunc(e.of, func(_ uint64, o *receivedEpoch) bool {
		if o.term == anyTerm {
			return o.from == from
		}
		return o.term < term
	})
	e.of[life] = &receivedEpoch{from: from}
	return e.of[life]
}

// shut has all further commands of the epoch refused.
func (e *receivedEpochs) shut(life, epoch uint64) {
	e.Lock()
	defer e.Unlock()
	if was := e.of[life]; was != nil && was.epoch == epoch {
		was.shut = true
	}
}

// unroutedEpochs are the epochs of which a command was refused because its group was unknown here. They stay shut when the group
// becomes known. Since it may never, they are forgotten once the sender has given the refused command up.
type unroutedEpochs struct {
	some atomic.Bool // until is not empty: most commands need no lock

	sync.Mutex
	until map[epochKey]time.Time
}

type epochKey struct{ from, life, group, epoch uint64 }

func (u *unroutedEpochs) shut(k epochKey, now time.Time) {
	u.Lock()
	defer u.Unlock()
	if u.until == nil {
		u.until = make(map[epochKey]time.Time)
	}
	u.until[k] = now.Add(AskFor)
	u.some.Store(true)
}

func (u *unroutedEpochs) isShut(k epochKey) bool {
	if !u.some.Load() {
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
	u.some.Store(len(u.until) > 0)
}
