package forward

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

func TestLeaderlessQueuesShareABudget(t *testing.T) {
	const size = 10 << 10
	budget, refused := &replica.Budget{Limit: 3 * size}, 0
	var queues []*proposalQueue
	for range 2 {
		q := &proposalQueue{budget: budget, setWaiting: func(bool) {}, offer: func(command) error { return errNoLeader }}
		for range 2 {
			q.propose(stream.Proposal{Encoded: make([]byte, size)}, waiterFunc(func(_ any, err error) {
				if errors.Is(err, replica.ErrOverloaded) {
					refused++
				}
			}))
		}
		queues = append(queues, q)
	}
	for _, q := range queues {
		q.close()
	}
	if refused != 1 || budget.Used() != 0 {
		t.Errorf("%d commands were refused, want 1; %d bytes are still charged", refused, budget.Used())
	}
}

func TestRetriesAreBoundedPerAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRequests(new(Router), nil)
		r.Log = slog.New(slog.DiscardHandler)
		defer r.Close()
		waits := func(by Owner) bool {
			late := make(chan struct{}, 1)
			r.Retry(by, time.Now().Add(time.Second), func() { late <- struct{}{} }, func() bool { return false })
			return len(late) == 0
		}
		r.Retry(Owner{Account: "quiet"}, time.Now(), func() { panic("poisoned") }, func() bool { return false })
		if !waits(Owner{"noisy", retryBytesMax}) || waits(Owner{"noisy", 1}) || !waits(Owner{"quiet", 1}) {
			t.Error("only the account that has used its share must be refused")
		}
		pause(2 * time.Second)
		if !waits(Owner{"noisy", 1}) {
			t.Error("the share was not released")
		}
		pause(2 * time.Second)
		if len(r.held) > 0 {
			t.Errorf("accounts without retries are still held: %v", r.held)
		}
	})
}
