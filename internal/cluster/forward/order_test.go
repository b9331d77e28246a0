package forward

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
)

// The network delays "ab" until the later "c" is stored.
func TestLateCommandsAreRefused(t *testing.T) {
	for name, c := range map[string]struct {
		sender                int
		before, during, after func(*world)
	}{
		"the leader is elected again": {sender: 3, during: func(w *world) { w.elect(2) }, after: func(w *world) { w.elect(1) }},
		"c is passed on by a member":  {sender: 4, during: func(w *world) { w.nodes[4].cutFrom = 1 }},
		"ab is passed on by a member": {sender: 4, before: func(w *world) { w.nodes[4].cutFrom = 1 }, during: func(w *world) { w.nodes[4].cutFrom = 0 }},
		"c takes a new connection":    {sender: 3},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				do := func(f func(*world)) {
					if f != nil {
						f(w)
					}
				}
				w.nodes[c.sender].LeaderHint(1)
				do(c.before)
				w.propose(c.sender, "ab")
				late := w.frames
				w.frames = nil
				do(c.during)
				w.propose(c.sender, "c")
				w.run(time.Second)
				w.expect("c", "c", nil)
				do(c.after)
				w.frames = late
				w.run(time.Second)
				w.expect("c", "ab", replica.ErrUnavailable)
			})
		})
	}
}

// Frames are delayed, reordered and lost while leaders change and links fail. Commands must be stored in order and at
// most once, and each must report a correct outcome.
func TestOrderOnAnyNetwork(t *testing.T) {
	stored := 0
	for seed := uint64(1); seed <= 3000 && !t.Failed(); seed++ {
		inWorld(t, func(w *world) {
			random := rand.New(rand.NewPCG(seed, 0))
			sender := 3 + random.IntN(2)
			for c := 'A'; c <= 'z'; c++ {
				w.propose(sender, string(c))
				for range random.IntN(12) {
					w.disturb(random, w.nodes[sender])
				}
			}
			w.run(ReplyTimeout + time.Second)
			if log := []byte(w.log); !slices.IsSorted(log) || len(slices.Compact(log)) < len(log) {
				t.Errorf("seed %d: the log is %s", seed, w.log)
			}
			for c := 'A'; c <= 'z'; c++ {
				if err, ok := w.outcomes[c]; !ok || !errors.Is(err, replica.ErrUnknown) && strings.ContainsRune(w.log, c) != (err == nil) {
					t.Errorf("seed %d: %c: ended: %t, with %v; the log is %s", seed, c, ok, err, w.log)
				}
			}
			stored += len(w.log)
		})
	}
	if stored < 30_000 {
		t.Errorf("only %d commands were stored", stored)
	}
}

// disturb injects one random event.
func (w *world) disturb(random *rand.Rand, sender *node) {
	member := w.nodes[1+random.IntN(3)]
	switch draw := random.IntN(100); {
	case draw < 3:
		w.elect(random.Uint64N(4))
	case draw < 6:
		sender.cutFrom = random.Uint64N(4)
	case draw < 9:
		member.paused = member != sender && !member.paused
	case draw < 10:
		w.nodes[1+random.IntN(4)].router.Lost(member.self)
	case draw < 11 && member != sender && !member.status.Leads:
		member.start()
	case draw < 20:
		time.Sleep(tickEvery)
		sender.router.tick(time.Now())
	case draw < 25 && len(w.frames) > 0:
		w.deliver(random.IntN(len(w.frames)))
	default:
		w.step()
	}
}
