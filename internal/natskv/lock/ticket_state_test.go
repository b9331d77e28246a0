package lock

import (
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

func second(n int) time.Time { return time.Unix(int64(n), 0) }

var (
	waiting = api.LockStatus{State: api.LockWaiting, Lease: "a", Reason: api.LockReasonHeld}
	holding = api.LockStatus{State: api.LockHeld, Lease: "a", Token: 7}
	joined  = ticketState{}.after(report{LockStatus: waiting, epoch: "first", sent: second(1)})
)

// Whichever replies have arrived, the state depends only on their set.
func TestEveryOrderOfReplies(t *testing.T) {
	var visit func(s ticketState, arrived, pending []report)
	visit = func(s ticketState, arrived, pending []report) {
		state, renewed := api.LockWaiting, second(1)
		for _, r := range arrived {
			if r.Lease != "a" {
				state = api.LockLost
				break
			}
			if r.State == api.LockHeld {
				state = api.LockHeld
			}
			renewed = later(renewed, r.sent)
		}
		if s.State != state || !s.renewed.Equal(renewed) || state == api.LockHeld && s.Token != holding.Token {
			t.Fatalf("after %+v\nthe state is %+v, want %s and renewed at %s", arrived, s, state, renewed)
		}
		for i, r := range pending {
			r.received = second(10 + len(arrived))
			visit(s.after(r), append(slices.Clone(arrived), r), slices.Concat(pending[:i], pending[i+1:]))
		}
	}
	visit(joined, nil, []report{
		{LockStatus: waiting},
		{LockStatus: waiting, sent: second(2)},
		{LockStatus: holding},
		{LockStatus: holding, sent: second(3)},
		{LockStatus: holding, sent: second(4)},
		{LockStatus: api.LockStatus{State: api.LockLost}, sent: second(5)},
		{LockStatus: api.LockStatus{State: api.LockHeld, Lease: "b", Token: 9}, sent: second(6)},
	})
}

func TestRepliesFromARewoundBucket(t *testing.T) {
	held := joined.after(report{LockStatus: holding, received: second(2)})
	if s := held.after(report{LockStatus: waiting, sent: second(3)}); s != held {
		t.Errorf("a waiter's renewal changed a holder to %+v", s)
	}
	regranted := holding
	regranted.Token++
	if s := held.after(report{LockStatus: regranted, sent: second(3)}); s.State != api.LockLost {
		t.Errorf("a holder accepted a second token: %+v", s)
	}

	behindLongHolder, delayed := waiting, waiting
	behindLongHolder.HolderTTL, delayed.Reason = time.Hour, api.LockReasonEpoch
	s := joined.after(report{LockStatus: behindLongHolder, epoch: "first"}).after(report{LockStatus: delayed, epoch: "second"})
	if s.waitedIn != "first" || s.HolderTTL != time.Hour {
		t.Errorf("a waiter forgot the holder of the earlier epoch: %+v", s)
	}
}
