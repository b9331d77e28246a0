package forward

import (
	"testing"
	"testing/synctest"
	"time"
)

// Within an epoch, a group accepts a prefix of a server's commands, and nothing after the first refusal.
func TestReceivedEpochs(t *testing.T) {
	var g receivedEpochs
	const from, life = 1, 77
	step := func(what string, life, epoch uint64, want bool) {
		t.Helper()
		if got := g.admit(from, &commandHeader{incarnation: life, epoch: epoch}, &node{}); got != want {
			t.Errorf("%s: admitted: %v", what, got)
		}
	}
	step("the first epoch", life, 3, true)
	step("more of it", life, 3, true)
	g.reject(life, 3)
	step("behind one that was refused", life, 3, false)
	step("the next epoch", life, 4, true)
	step("late, from the one before", life, 3, false)
	g.reject(life, 3)
	step("more of the next epoch", life, 4, true)
	step("after a restart of the sender", life+1, 1, true)
	if !g.admit(from+1, &commandHeader{incarnation: life + 2, epoch: 1}, &node{}) {
		t.Error("another server is refused")
	}
}

// A process is tracked only as long as one of its delayed commands could still be proposed.
func TestReceivedEpochsAreForgotten(t *testing.T) {
	var e receivedEpochs
	for life, c := range []struct {
		named, term uint64
		kept        int
	}{{anyTerm, 2, 1}, {anyTerm, 2, 1}, {2, 2, 1}, {2, 2, 2}, {3, 3, 1}} {
		e.admit(1, &commandHeader{incarnation: uint64(life), epoch: 1, term: c.named}, &node{status: Status{Term: c.term}})
		if len(e.bySender) != c.kept {
			t.Errorf("after process %d there are %d, want %d", life, len(e.bySender), c.kept)
		}
	}
}

// Commands switch to another server once the earlier ones have returned or timed out. A command that returns after the
// timeout is not resent, because later ones have overtaken it.
func TestSentEpochKeepsOrder(t *testing.T) { synctest.Test(t, testSentEpochKeepsOrder) }

func testSentEpochKeepsOrder(t *testing.T) {
	var a sentEpoch
	now := time.Now()
	send := func(to uint64, order int64, want bool) uint64 {
		t.Helper()
		a.Lock()
		defer a.Unlock()
		ok := a.add(destination{to: to}, now)
		if ok != want {
			t.Fatalf("command %d may go to %d: %v", order, to, ok)
		}
		if ok {
			a.last = order
		}
		return a.epoch
	}
	first := send(1, 1, true)
	send(1, 2, true)
	send(2, 3, false)
	if a.drained() {
		t.Error("the local replica may be asked while commands are in flight")
	}
	if !a.current(first) || a.done(first, 0, true) {
		t.Error("one of two came back")
	}
	send(1, 3, false) // Not even to the same server, because the second command will be returned too.
	if !a.current(first) || !a.done(first, 0, true) || !a.drained() {
		t.Error("both came back")
	}
	second := send(1, 1, true)
	if second == first {
		t.Error("the epoch goes on after one was refused")
	}
	send(1, 2, true)
	send(2, 3, false)
	a.Lock()
	a.since = a.since.Add(-2 * drainTimeout)
	a.Unlock()
	third := send(2, 3, true)
	if a.current(second) || a.done(second, 0, true) || !a.current(third) {
		t.Error("what comes back late is sent again")
	}
	if !a.overtaken(1) || !a.overtaken(2) || a.overtaken(3) {
		t.Error("who waits behind others that were given up: 1 and 2, not 3")
	}
}

func TestSilentServerIsNotAwaited(t *testing.T) {
	for _, silent := range []uint64{1, 2} {
		e := sentEpoch{silent: func(server uint64) bool { return server == silent }}
		e.add(destination{to: 1, term: 1}, time.Now())
		e.last = 7
		if moved := e.add(destination{to: 2, term: 2}, e.started); moved != (silent == 1) || e.overtaken(7) != moved {
			t.Errorf("server %d is silent: the next epoch has begun: %t; the command is given up: %t", silent, moved, e.overtaken(7))
		}
	}
}
