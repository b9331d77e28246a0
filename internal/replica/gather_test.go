package replica

import (
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

const cloudSync = 5 * time.Millisecond

// closedLoop runs clients that each put again shortly after their acknowledgement, and returns the latencies of the
// last n puts in ascending order.
func (g *timedTrio) closedLoop(clients, n int) (latencies []time.Duration) {
	due := make([]time.Duration, clients) // negative while a put is in flight
	for i := range due {
		due[i] = g.now + time.Duration(i)*cloudSync/time.Duration(clients)
	}
	for ; len(latencies) < 2*n; g.step() {
		for i, at := range due {
			if at < 0 || at > g.now {
				continue
			}
			due[i] = -1
			began := g.now
			g.put(func(err error) {
				if err != nil {
					g.t.Error(err)
				}
				latencies = append(latencies, g.now-began)
				due[i] = g.now + time.Duration(1+i%5)*timedStep
			})
		}
	}
	return slices.Sorted(slices.Values(latencies[n:]))
}

// Without gathering, every put waits for the fsync of the previous round and then for its own.
func TestWaitingClientsShareOneFsync(t *testing.T) {
	for _, clients := range []int{1, gatherFrom, 64} {
		g := newTimedTrio(t, 2*timedStep, cloudSync)
		latencies := g.closedLoop(clients, 20*clients)
		if p90 := latencies[len(latencies)*9/10]; p90 > cloudSync*5/4 {
			t.Errorf("with %d clients, the p90 is %s", clients, p90)
		}
	}
}

// Puts that arrive at a fixed rate gain nothing from a wait, so waits become rare.
func TestIndependentPutsAreRarelyDelayed(t *testing.T) {
	g := newTimedTrio(t, 2*timedStep, cloudSync)
	g.offer(1500, 5*timedStep, g.put)
	delayed := 0
	g.offer(500, 5*timedStep, func(done func(error)) {
		began := g.now
		g.put(func(err error) {
			if g.now-began > cloudSync*5/2 {
				delayed++
			}
			done(err)
		})
	})
	if delayed > 25 {
		t.Errorf("%d of 500 puts took longer than two rounds", delayed)
	}
}

// The expected clients may never return.
func TestGatheringEndsAtDeadline(t *testing.T) {
	g := newTimedTrio(t, 2*timedStep, cloudSync)
	g.offer(64, 0, g.put)
	if g.leader.inflight.gather.Want == 0 {
		t.Fatal("the leader expects no commands")
	}
	if took := g.offer(1, 0, g.put); took > 2*cloudSync+2*lateAfter {
		t.Errorf("a lone put took %s", took)
	}
}

// Each commit update costs every follower a wake-up and a response, so the next round carries it if that is imminent.
func TestGatheredRoundCarriesTheCommitUpdate(t *testing.T) {
	g := newTimedTrio(t, 2*timedStep, cloudSync)
	g.offer(64, 0, g.put)
	updates := 0
	g.lose = func(m *pb.Message) bool {
		if m.GetType() == pb.MsgApp && len(m.GetEntries()) == 0 {
			updates++
		}
		return false
	}
	deadline := g.leader.inflight.gatherUntil
	for g.now+timedStep < deadline {
		g.step()
	}
	if updates > 0 {
		t.Fatalf("%d commit updates were sent while a round was expected", updates)
	}
	for g.now < deadline+2*lateAfter {
		g.step()
	}
	if g.follower.applied != g.leader.applied {
		t.Errorf("after the deadline, the follower has applied entry %d of %d", g.follower.applied, g.leader.applied)
	}
}
