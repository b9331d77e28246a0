package replica

import (
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// timedTrio is a trio on a fake clock, whose messages and fsyncs take time.
type timedTrio struct {
	*trio
	leader, follower *Replica
	rtt, fsync       time.Duration
	now              time.Duration
	wire             []timedMessage
	syncAt           [3]time.Duration // when each member's fsync completes; 0 if none is in flight
	peakRounds       int              // the most rounds of one kind that a member had in flight
}

type timedMessage struct {
	due time.Duration
	m   *pb.Message
}

const timedStep = 100 * time.Microsecond

func newTimedTrio(t *testing.T, rtt, fsync time.Duration) *timedTrio {
	g := &timedTrio{rtt: rtt, fsync: fsync}
	g.trio, g.leader = ledTrio(t)
	g.deliver()
	g.follower = g.reps[g.leader.ID()%3]
	for _, b := range g.nodes {
		b.shard.clock = func() time.Duration { return g.now }
	}
	return g
}

// step advances the clock, and does the work of Run, the disks and the network.
func (g *timedTrio) step() {
	g.now += timedStep
	for len(g.wire) > 0 && g.wire[0].due <= g.now {
		m := g.wire[0].m
		g.wire = g.wire[1:]
		g.nodes[m.GetTo()-1].shard.Receive(g.reps[m.GetTo()-1], m)
	}
	for i, b := range g.nodes {
		if g.syncAt[i] != 0 && g.syncAt[i] <= g.now {
			b.sync()
			g.syncAt[i] = 0
		}
		if g.now%lateAfter == 0 {
			b.shard.SendLate()
		}
		b.shard.Turn(g.now%TickInterval == 0)
		b.shard.Turn(false)
		if w := b.shard.writes; g.syncAt[i] == 0 && w.begun > w.done {
			g.syncAt[i] = g.now + g.fsync
		}
		for _, o := range b.sent {
			if g.lose == nil || !g.lose(o.Message) {
				g.wire = append(g.wire, timedMessage{g.now + g.rtt/2, o.Message})
			}
		}
		b.sent = nil
		g.peakRounds = max(g.peakRounds, g.reps[i].inflight.rounds, len(g.reps[i].reads.asked))
	}
}

// offer starts n requests at even intervals, waits for all of them, and returns the highest latency.
func (g *timedTrio) offer(n int, every time.Duration, request func(done func(error))) (worst time.Duration) {
	g.t.Helper()
	started, finished := 0, 0
	for next, end := g.now, g.now+time.Duration(n)*every+time.Second; finished < n; g.step() {
		if g.now > end {
			g.t.Fatalf("%d of %d requests finished", finished, n)
		}
		for ; started < n && next <= g.now; started, next = started+1, next+every {
			number, began := started, g.now
			request(func(err error) {
				if err != nil || number != finished {
					g.t.Errorf("request %d finished as number %d: %v", number, finished, err)
				}
				finished++
				worst = max(worst, g.now-began)
			})
		}
	}
	return worst
}

type waiterFunc func(error)

func (f waiterFunc) Done(_ any, err error) { f(err) }

func (g *timedTrio) put(done func(error)) {
	if err := g.leader.Propose([]byte("v"), waiterFunc(done)); err != nil {
		g.t.Fatal(err)
	}
}

// eachRequest runs a test for each kind of round.
func eachRequest(t *testing.T, rtt, fsync time.Duration, test func(*testing.T, *timedTrio, func(done func(error)))) {
	for i, name := range []string{"put", "leader read", "follower read"} {
		t.Run(fmt.Sprint(name, " at ", rtt), func(t *testing.T) {
			g := newTimedTrio(t, rtt, fsync)
			test(t, g, []func(func(error)){g.put, g.leader.ReadIndex, g.follower.ReadIndex}[i])
		})
	}
}

// With one round in flight, the slowest request would take two round trips.
func TestDistantRequestsTakeOneRoundTrip(t *testing.T) {
	for _, rtt := range []time.Duration{2 * time.Millisecond, 30 * time.Millisecond} {
		eachRequest(t, rtt, timedStep, func(t *testing.T, g *timedTrio, request func(func(error))) {
			g.offer(100, rtt/5, request)
			if worst := g.offer(200, max(rtt/100, 3*timedStep), request); worst > rtt*5/4 {
				t.Errorf("a request took %s", worst)
			}
			if g.peakRounds > 2*depthMax {
				t.Errorf("%d rounds were in flight", g.peakRounds)
			}
		})
	}
}

// A burst fills the window at once. The requests behind it wait for the spacing, not for the burst's round trip.
func TestBurstBeyondWindowIsPaced(t *testing.T) {
	const rtt = 30 * time.Millisecond
	eachRequest(t, rtt, timedStep, func(t *testing.T, g *timedTrio, request func(func(error))) {
		g.offer(100, rtt/5, request)
		if worst := g.offer(depthMax+4, timedStep, request); worst > rtt*5/4 {
			t.Errorf("a request took %s", worst)
		}
	})
}

// The leader sends a silent member only so many heartbeats. The reads behind those must not wait for a tick.
func TestThrottledHeartbeatFollowsResponse(t *testing.T) {
	const rtt = 10 * time.Millisecond
	g := newTimedTrio(t, rtt, timedStep)
	g.offer(100, rtt/5, g.leader.ReadIndex)
	for g.now < 5*TickInterval+2*rtt { // Just after a tick, with every heartbeat answered.
		g.step()
	}
	if worst := g.offer(40, 2*timedStep, g.leader.ReadIndex); worst > 2*rtt {
		t.Errorf("a read took %s", worst)
	}
}

// A member beyond the majority gets every round immediately, so a commit does not depend on one link.
func TestPipelineDefersNoMember(t *testing.T) {
	const rtt = 2 * time.Millisecond
	eachRequest(t, rtt, timedStep, func(t *testing.T, g *timedTrio, request func(func(error))) {
		g.offer(200, 3*timedStep, request)
		other := g.reps[g.follower.ID()%3].ID()
		for _, silent := range []uint64{other, g.follower.ID()} {
			g.lose = func(m *pb.Message) bool {
				return m.GetFrom() == silent && (m.GetType() == pb.MsgAppResp || m.GetType() == pb.MsgHeartbeatResp)
			}
			if worst := g.offer(10, 3*timedStep, request); worst > rtt*5/4 {
				t.Errorf("without member %d, a request took %s", silent, worst)
			}
		}
	})
}

func TestNearbyRequestsShareRounds(t *testing.T) {
	eachRequest(t, 4*timedStep, timedStep, func(t *testing.T, g *timedTrio, request func(func(error))) {
		g.offer(300, timedStep, request)
		if g.peakRounds != 1 {
			t.Errorf("%d rounds were in flight", g.peakRounds)
		}
	})
}

func TestSlowDiskBatchesOnlyAppends(t *testing.T) {
	g := newTimedTrio(t, 2*time.Millisecond, 5*time.Millisecond)
	g.offer(300, time.Millisecond, g.put)
	if g.peakRounds != 1 {
		t.Errorf("%d rounds of appends were in flight", g.peakRounds)
	}
	g.offer(300, 3*timedStep, g.leader.ReadIndex)
	if g.peakRounds < 4 {
		t.Errorf("only %d rounds of reads were in flight", g.peakRounds)
	}
}

// A follower's response to a probe passes through its log without an fsync.
func TestEmptyWriteIsNotTimed(t *testing.T) {
	g := newTimedTrio(t, 4*timedStep, 5*time.Millisecond)
	g.offer(3, 20*time.Millisecond, g.put)
	for range 100 {
		g.step()
	}
	b := g.nodes[g.follower.ID()-1]
	writes := b.shard.writes.begun
	b.shard.Receive(g.follower, probeOf(g.leader, g.follower))
	for end := g.now + 10*time.Millisecond; g.now < end; b.sync() {
		g.step()
		g.now += timedStep
	}
	b.shard.Turn(false)
	if w := b.shard.writes; w.done <= writes || w.sync.value() < g.fsync {
		t.Errorf("after %d empty writes, an fsync seems to take %s", w.done-writes, w.sync.value())
	}
}

func TestQueueingClosesPipeline(t *testing.T) {
	var p pipeline
	var now time.Duration
	rounds := func(n int, took time.Duration) {
		for range n {
			now += took
			p.completed(now, now-took, 0)
		}
	}
	for _, c := range []struct {
		name      string
		n         int
		took      time.Duration
		pipelined bool
	}{
		{"first sample", 1, 2 * time.Millisecond, false},
		{"idle network", 50, 2 * time.Millisecond, true},
		{"one stall", 1, time.Second, true},
		{"saturated CPU", 50, 8 * time.Millisecond, false},
		{"recovery", 50, 2 * time.Millisecond, true},
		{"longer route", 500, 30 * time.Millisecond, true},
		{"shorter route", 1, 300 * time.Microsecond, false},
	} {
		rounds(c.n, c.took)
		if (p.admit(now, 1) == admitNow) != c.pipelined {
			t.Errorf("%s: %+v", c.name, p)
		}
	}
}

// An answer confirms its own round and the earlier ones, but no round that started after its request.
func TestReadNeverTakesEarlierAnswer(t *testing.T) {
	g := newTimedTrio(t, 2*time.Millisecond, timedStep)
	g.offer(100, time.Millisecond, g.follower.ReadIndex)
	var answers []*pb.Message
	g.lose = func(m *pb.Message) bool {
		if m.GetType() == pb.MsgReadIndexResp {
			answers = append(answers, m)
		}
		return m.GetType() == pb.MsgReadIndexResp
	}
	var done []int
	for i := range 4 {
		g.follower.ReadIndex(func(err error) {
			if err != nil {
				t.Error(err)
			}
			done = append(done, i)
		})
		for range 20 {
			g.step()
		}
	}
	if len(answers) != 4 {
		t.Fatalf("four reads made %d rounds", len(answers))
	}
	for _, c := range []struct{ answer, done int }{{0, 1}, {0, 1}, {2, 3}, {1, 3}, {3, 4}} {
		g.follower.shard.Receive(g.follower, answers[c.answer])
		g.step()
		if !slices.Equal(done, []int{0, 1, 2, 3}[:c.done]) {
			t.Fatalf("after answer %d, reads %v are done", c.answer, done)
		}
	}
}

// Raft drops proposals during a transfer. If they were requeued at once, they could overtake the rounds in flight.
func TestTransferDrainsPipeline(t *testing.T) {
	g := newTimedTrio(t, 10*time.Millisecond, timedStep)
	g.offer(100, time.Millisecond, g.put)
	var results []error
	note := func(err error) { results = append(results, err) }
	g.put(note)
	g.step()
	g.leader.raft.TransferLeader(g.follower.ID())
	g.put(note)
	for range 200 {
		g.step()
	}
	if len(results) != 2 || results[0] != nil || results[1] == nil {
		t.Errorf("the put before the transfer and the one during it ended with %v", results)
	}
}

func TestLargeRoundsOverlap(t *testing.T) {
	g := newTimedTrio(t, 2*timedStep, 20*timedStep)
	g.offer(20, 4*timedStep, func(done func(error)) {
		if err := g.leader.Propose(make([]byte, largeRoundBytes), waiterFunc(done)); err != nil {
			t.Fatal(err)
		}
	})
	if g.peakRounds < 2 || g.peakRounds > largeRoundsMax {
		t.Errorf("%d rounds were in flight, want 2 to %d", g.peakRounds, largeRoundsMax)
	}
}

// Raft drops a proposal that would exceed its limit on uncommitted bytes, unless nothing else is uncommitted.
func TestBacklogBehindRoundIsNotDropped(t *testing.T) {
	for _, size := range []int{1 << 20, QueueBytesMax} {
		g := newTimedTrio(t, 2*timedStep, 5*timedStep)
		waiting := 0
		propose := func(size int) {
			waiting++
			err := g.leader.Propose(make([]byte, size), waiterFunc(func(err error) {
				waiting--
				if err != nil {
					t.Fatalf("a command of %d bytes failed: %v", size, err)
				}
			}))
			if err != nil {
				t.Fatal(err)
			}
		}
		propose(1 << 20)
		g.step()
		for range QueueBytesMax / size {
			propose(size)
		}
		for end := g.now + time.Second; waiting > 0; g.step() {
			if g.now > end {
				t.Fatalf("%d commands of %d bytes did not finish", waiting, size)
			}
		}
	}
}
