package replica

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

const shortLog = 4 // Config.LogKept

// memoryOwner is the owner's side of a VolatileConfig.
type memoryOwner struct{ even, alone, full bool }

func (o *memoryOwner) open(b *bench, id uint64, voters ...uint64) *Replica {
	b.t.Helper()
	b.log.AllowLossRows()
	r, err := b.shard.Open(Config{
		Group: 7, ID: id, Name: "test", Log: b.log, Machine: b.steppedGenesis(7, voters...), Incarnation: id, Logger: b.shard.logger, LogKept: shortLog,
		Volatile: &VolatileConfig{Voters: func() (bool, bool) { return o.even, o.alone }, DiskFits: func(int64) bool { return !o.full }},
	})
	if err != nil {
		b.t.Fatal(err)
	}
	return r
}

func (b *bench) isVolatile() bool {
	st, _ := b.log.State(7)
	return st.Volatile
}

// memoryTrio is a trio whose logs are volatile.
type memoryTrio struct {
	*trio
	memoryOwner
	leader, follower, other *Replica
}

func newMemoryTrio(t *testing.T) *memoryTrio {
	g := &memoryTrio{trio: &trio{t: t, sent: map[pb.MessageType]int{}}}
	for i := range g.nodes {
		g.nodes[i] = newSteppedBench(t, vfs.NewMem())
		g.reps[i] = g.open(g.nodes[i], uint64(i+1), 1, 2, 3)
	}
	g.until("a leader", 200, func() bool {
		for i, r := range g.reps {
			if r.Status().Leading {
				g.leader, g.follower, g.other = r, g.reps[(i+1)%3], g.reps[(i+2)%3]
			}
		}
		return g.leader != nil
	})
	for range 2 * shortLog {
		g.put("v")
	}
	g.tick()
	for i, b := range g.nodes {
		if !b.isVolatile() {
			t.Fatalf("log %d is on disk", i+1)
		}
	}
	return g
}

func (g *memoryTrio) of(r *Replica) *bench { return g.nodes[r.ID()-1] }

func (g *memoryTrio) put(value string) {
	g.t.Helper()
	o := g.of(g.leader).propose(g.leader, value)
	g.until("the put is acknowledged", 10, func() bool { return o.called > 0 })
	if o.err != nil {
		g.t.Fatal(o.err)
	}
}

// The follower always has a write in flight, as under load on a slow disk.
func TestVolatileFollowerWaitsForTheMarkerOnly(t *testing.T) {
	b := newSteppedBench(t, vfs.NewMem())
	r := new(memoryOwner).open(b, 1, 1, 2, 3)
	last, lastTerm := uint64(GenesisIndex), uint64(GenesisTerm)
	appendOne := func() {
		b.shard.Receive(r, entries(2, 1, 2, last, lastTerm, last, "v"))
		b.turns()
		last, lastTerm = last+1, 2
	}
	for range shortLog + 1 {
		appendOne()
	}
	if b.isVolatile() {
		t.Fatal("a log that a restart could replay is volatile")
	}
	appendOne()
	appendOne()
	vote := message(pb.MsgVote, 3, 1, 3)
	vote.Index, vote.LogTerm, vote.Context = &last, &lastTerm, []byte("CampaignTransfer")
	b.shard.Receive(r, vote)
	b.turns()
	if early := b.sentOf(pb.MsgAppResp, pb.MsgVoteResp); !b.isVolatile() || len(early) > 0 {
		t.Fatalf("volatile is %t, and before any fsync it sent %v", b.isVolatile(), early)
	}
	b.sync()
	b.turns()
	acks, votes := b.sentOf(pb.MsgAppResp), b.sentOf(pb.MsgVoteResp)
	if len(acks) == 0 || acks[len(acks)-1].GetIndex() != last || len(votes) != 1 || votes[0].GetReject() {
		t.Fatalf("after the marker it sent %v and %v", acks, votes)
	}

	b.shard.Receive(r, entries(3, 1, 3, last, lastTerm, last, "v"))
	b.turns()
	if acks := b.sentOf(pb.MsgAppResp); len(acks) != 1 || acks[0].GetIndex() != last+1 || b.log.Step() {
		t.Fatalf("without the disk it sent %v", acks)
	}
}

func TestSoleVolatileMemberNeedsNoDisk(t *testing.T) {
	b := newSteppedBench(t, vfs.NewMem())
	b.shard.WriteInline()
	r := (&memoryOwner{alone: true}).open(b, 1, 1)
	b.turns()
	if r.Status().Leading {
		t.Fatal("it leads before the marker is durable")
	}
	b.sync()
	b.turns()
	o := b.propose(r, "v")
	b.shard.Turn(false)
	if o.called != 1 || o.err != nil || b.log.Step() {
		t.Fatalf("after one turn: %+v", *o)
	}

	neighbor := b.open(8, 2, b.steppedGenesis(8, 2), 2)
	for range 4 {
		b.turns()
		b.sync()
	}
	b.propose(neighbor, "v")
	b.shard.Turn(false)
	if b.shard.writes.queued {
		t.Error("the shard blocks on another group's fsync")
	}
}

func TestEvenGroupWritesItsLogsFirst(t *testing.T) {
	g := newMemoryTrio(t)
	g.even, g.full = true, true
	stay := []uint64{g.leader.ID(), g.follower.ID()}
	g.dead[g.follower.ID()-1] = true
	for range 3 {
		if g.leader.LogsWritten(stay) {
			t.Fatal("a member that crashed with a volatile log may become one of two")
		}
		g.tick()
	}
	g.dead[g.follower.ID()-1] = false
	g.until("the logs are written", 20, func() bool { return g.leader.LogsWritten(stay) })
	if g.of(g.leader).isVolatile() || g.of(g.follower).isVolatile() {
		t.Fatal("a log is still volatile")
	}

	g.even = false // The change is canceled, and a later one needs a new proof.
	g.put("v")
	g.even = true
	if g.leader.LogsWritten(stay) {
		t.Error("the earlier proof still counts")
	}
}

func TestVolatileLogIsBounded(t *testing.T) {
	const limit = 1 << 20
	value := strings.Repeat("v", limit/16)
	for _, c := range []struct {
		name                    string
		transfer, full, written bool
	}{
		{name: "a member is down"},
		{name: "a snapshot is in transfer", transfer: true, written: true},
		{name: "and the disk is full", transfer: true, full: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := newMemoryTrio(t)
			g.full, g.dead[g.other.ID()-1] = c.full, true
			for range activeTicks + 1 {
				g.tick()
			}
			for _, b := range g.nodes {
				b.log.LimitVolatile(limit)
			}
			if c.transfer {
				g.leader.KeepLog(g.other.ID())
			}
			needed := g.leader.applied + 1
			for range 64 {
				g.put(value)
				for _, b := range g.nodes {
					if bytes := b.log.VolatileBytes(); bytes > limit {
						t.Fatalf("the log takes %d bytes", bytes)
					}
				}
			}
			st, _ := g.of(g.leader).log.State(7)
			if st.Volatile == c.written || st.First <= needed != c.written || !g.of(g.follower).isVolatile() {
				t.Fatalf("entry %d is needed, and the leader's log is %+v", needed, st)
			}
			g.leader.ReportSnapshot(g.other.ID(), false)
			g.put(value)
			g.put(value)
			if !g.of(g.leader).isVolatile() {
				t.Error("the log stays on disk after the transfer")
			}
		})
	}
}
