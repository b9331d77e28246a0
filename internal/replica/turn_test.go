package replica

import (
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/cleatkv/cleat/internal/wal"
)

// slowRegister takes a second of the shard's clock for each entry.
type slowRegister struct {
	*register
	spent time.Duration
}

func (m *slowRegister) Apply(at Entry, stamp int64, commands [][]byte) ([]any, error) {
	m.spent += time.Second
	return m.register.Apply(at, stamp, commands)
}

const backlogEntries = 100

// backlogged opens a follower that has begun to apply backlogEntries slow entries.
func (b *bench) backlogged() (*Replica, *register) {
	m := &slowRegister{register: b.steppedGenesis(7, 1, 2, 3)}
	b.shard.clock = func() time.Duration { return m.spent }
	r := b.open(7, 1, m, 99)
	b.shard.Receive(r, entries(2, 1, 5, GenesisIndex, GenesisTerm, GenesisIndex+backlogEntries, slices.Repeat([]string{"slow"}, backlogEntries)...))
	b.turns()
	b.sync()
	b.shard.Turn(false)
	if len(m.values) != 1 {
		b.t.Fatalf("one turn applied %d slow entries", len(m.values))
	}
	b.sent = nil
	return r, m.register
}

func TestBacklogDelaysNoOtherGroup(t *testing.T) {
	b := newSteppedBench(t, vfs.NewMem())
	r, slow := b.backlogged()
	other := b.steppedGenesis(8, 1, 2, 3)
	b.shard.Receive(b.open(8, 1, other, 99), entries(2, 1, 5, GenesisIndex, GenesisTerm, GenesisIndex+3, "a", "b", "c"))
	b.shard.Receive(r, message(pb.MsgHeartbeat, 2, 1, 5))
	b.shard.Turn(false)
	b.sync()
	b.shard.Turn(false)
	if beats := b.sentOf(pb.MsgHeartbeatResp); len(other.values) != 3 || len(slow.values) != 3 || len(beats) != 1 {
		t.Errorf("applied %d quick and %d slow entries, and answered %d heartbeats", len(other.values), len(slow.values), len(beats))
	}
	if known := r.raft.BasicStatus().Applied; known != r.applied {
		t.Errorf("Raft's applied index is %d, want %d", known, r.applied)
	}
	for range backlogEntries {
		if !b.shard.inbox.idle() {
			b.shard.Turn(false)
		}
	}
	if len(slow.values) != backlogEntries || !b.shard.inbox.idle() {
		t.Errorf("the shard woke itself for %d entries; idle: %t", len(slow.values), b.shard.inbox.idle())
	}
}

func TestSlowGroupsTakeTurns(t *testing.T) {
	for _, groups := range []int{2, 3, turnsSkippedMax + 1, 30} {
		b := newSteppedBench(t, vfs.NewMem())
		var machines []*slowRegister
		spent := func() (sum time.Duration) {
			for _, m := range machines {
				sum += m.spent
			}
			return sum
		}
		b.shard.clock = spent
		for i := range wal.GroupID(groups) {
			m := &slowRegister{register: b.steppedGenesis(7+i, 1, 2, 3)}
			machines = append(machines, m)
			commands := slices.Repeat([]string{"slow"}, backlogEntries)
			b.shard.Receive(b.open(7+i, 1, m, 99), entries(2, 1, 5, GenesisIndex, GenesisTerm, GenesisIndex+backlogEntries, commands...))
		}
		b.turns()
		b.sync()
		b.shard.Turn(false) // No group is known to be slow yet.
		const rounds = 5
		period := min(groups, turnsSkippedMax+1)
		for range rounds * period {
			before := spent()
			b.shard.Turn(false)
			if took := spent() - before; groups == period && took != time.Second {
				t.Fatalf("with %d groups, a turn took %v, want the time of one entry", groups, took)
			}
		}
		for i, m := range machines {
			if len(m.values) < 1+rounds {
				t.Errorf("group %d of %d has applied only %d entries", i, groups, len(m.values))
			}
		}
	}
}

func TestBacklogSlowsTheLeader(t *testing.T) {
	b := newSteppedBench(t, vfs.NewMem())
	r, slow := b.backlogged()
	const last = GenesisIndex + backlogEntries
	b.shard.Receive(r, entries(2, 1, 5, last, 5, last, "next"))
	var acks []*pb.Message
	b.until("an acknowledgement", func() bool {
		b.sync()
		acks = b.sentOf(pb.MsgAppResp)
		return len(acks) > 0
	})
	if len(slow.values) != backlogEntries || acks[0].GetIndex() != last+1 {
		t.Errorf("sent %v after %d entries", acks, len(slow.values))
	}
}

func TestSnapshotReplacesBacklog(t *testing.T) {
	b := newSteppedBench(t, vfs.NewMem())
	r, slow := b.backlogged()
	b.shard.env = &installer{bench: b, m: slow}
	snap := message(pb.MsgSnap, 2, 1, 5)
	snap.Snapshot = &pb.Snapshot{Metadata: &pb.SnapshotMetadata{Index: new(uint64(500)), Term: new(uint64(5)), ConfState: r.conf}}
	b.shard.Receive(r, snap)
	b.turns()
	if !r.installing || len(slow.values) != 1 || len(r.applies) > 0 {
		t.Errorf("installing: %t; %d entries applied, %d batches left", r.installing, len(slow.values), len(r.applies))
	}
}

func TestWeightBoundsEntriesAndRounds(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	m := b.genesis(7, 1)
	r := b.open(7, 1, m, 99)
	r.pending.weigh = func(command []byte) int { return len(command) * EntryWeight / 2 }
	b.until("leads", func() bool { return r.Status().Leading })
	before := r.applied
	var last *outcome
	for range 100 {
		last = b.propose(r, "x")
	}
	b.shard.Turn(false)
	if n := len(r.inflight.batches); n != roundWeight/EntryWeight {
		t.Errorf("the first round has %d entries", n)
	}
	b.until("answered", func() bool { return last.called > 0 })
	if last.result != 100 || r.applied != before+50 {
		t.Errorf("%v commands in %d entries, want 100 in 50", last.result, r.applied-before)
	}
}

func TestEntryCommandsBoundEntriesButNotRounds(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	r := b.open(7, 1, b.genesis(7, 1), 99)
	r.pending.perEntry = 4
	b.until("leads", func() bool { return r.Status().Leading })
	var last *outcome
	for range 100 {
		last = b.propose(r, "x")
	}
	b.shard.Turn(false)
	if n := len(r.inflight.batches); n != 25 {
		t.Errorf("the first round has %d entries, want 25", n)
	}
	b.until("answered", func() bool { return last.result == 100 })
}

func TestDisplacedBytesBoundEntriesAndFlights(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	r := b.open(7, 1, b.genesis(7, 1), 99)
	b.until("leads", func() bool { return r.Status().Leading })
	before := r.applied
	for range 99 {
		if err := r.ProposeFunc(0, 1, Cost{Displaced: EntryDisplacedMax / 2}, oneByte, lateWaiter{}); err != nil {
			t.Fatal(err)
		}
	}
	last := b.propose(r, "x")
	r.inflight.pipeline.depth = depthMax // As on a long link.
	b.shard.Turn(false)
	if r.inflight.displaced != roundDisplacedMax || !r.full() {
		t.Errorf("%d bytes are in flight; further rounds wait: %t", r.inflight.displaced, r.full())
	}
	b.until("answered", func() bool { return last.called > 0 })
	if last.result != 100 || r.applied != before+50 || r.inflight.displaced != 0 {
		t.Errorf("%v commands in %d entries, want 100 in 50; %d bytes are left", last.result, r.applied-before, r.inflight.displaced)
	}
}
