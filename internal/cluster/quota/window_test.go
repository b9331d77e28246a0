package quota

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func pacedAccount(limit int64) *Account {
	a := NewAccount(func() {})
	a.SetLimits(Tiers{AnyReplicas: {Memory: -1, File: limit}})
	a.SetServers(3)
	return a
}

// submit passes a command through the window as cluster.Stream does.
func submit(t *testing.T, a *Account, w Write, run func(Pass)) {
	if p, ok := a.Enter(w); ok {
		run(p)
	} else if !a.Hold(w, int(w.Bytes), run) {
		t.Fatal("the queue is full")
	}
}

// Three servers each receive twice the limit for a stream that they lead. Writes and counts complete in random order.
func TestWindowBoundsOvershoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, size = 1 << 20, 4 << 10
		for seed := range uint64(50) {
			rng := rand.New(rand.NewPCG(seed, 0))
			var stored int64
			var events []func()
			var accounts []*Account
			for range 3 {
				a, next := pacedAccount(limit), 0
				accounts = append(accounts, a)
				for i := range 2 * limit / size {
					submit(t, a, Write{Bytes: size}, func(p Pass) {
						next++
						if i != next-1 {
							t.Fatalf("seed %d: command %d runs out of order", seed, i)
						}
						charge, ok := a.Charge(Write{Bytes: size})
						if !ok {
							p.Cancel()
							return
						}
						events = append(events, func() {
							stored += size
							charge.Settle(size)
							p.Done()
						})
					})
				}
			}
			for len(events) > 0 || slices.ContainsFunc(accounts, (*Account).Holding) {
				if len(events) == 0 || rng.IntN(8) == 0 {
					report, seen := accounts[rng.IntN(3)].BeginCount(), stored
					events = append(events, func() { report(Tiers{AnyReplicas: {File: seen}}) })
				}
				i := rng.IntN(len(events))
				event := events[i]
				events = slices.Delete(events, i, i+1)
				event()
			}
			if stored < limit-size || stored > limit+limit/12 {
				t.Errorf("seed %d: %d bytes are stored under a limit of %d", seed, stored, limit)
			}
		}
	})
}

func TestStalledWindowOpens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, ran := pacedAccount(1000), 0
		for range 3 {
			submit(t, a, Write{Bytes: 100}, func(Pass) { ran++ }) // It is larger than the window, and never completes.
		}
		a.BeginCount()(nil)
		if ran != 1 {
			t.Fatalf("%d commands ran, want 1", ran)
		}
		time.Sleep(stallMax)
		a.Release()
		if ran != 3 || a.Holding() {
			t.Errorf("%d commands ran after the stall, want 3", ran)
		}
	})
}
