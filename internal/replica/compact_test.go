package replica

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// The trap: while a member takes in a state, the log goes on; if its beginning is given up meanwhile, the
// member needs another state as soon as it has this one, and under load never gets anywhere.
func TestCompactLeavesWhatMembersNeed(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	m := b.genesis(7, 1, 2, 3)
	r := b.open(7, 1, m, 99)
	r.cfg.LogKept = keepEntries
	b.elect(r)
	term := r.Status().Term
	var silent uint64 // the member that is not heard of
	ack := func(member, index uint64) {
		if member == silent {
			return
		}
		resp := message(pb.MsgAppResp, member, 1, term)
		resp.Index = &index
		b.shard.Receive(r, resp)
	}
	ack(3, r.Status().Applied)
	write := func(n int) {
		for range n {
			o := b.propose(r, "v")
			b.until("written", func() bool {
				st, _ := b.log.State(7)
				ack(2, st.Last)
				return o.called > 0
			})
		}
	}
	first := func() uint64 {
		b.shard.Turn(true)
		if err := m.Checkpoint(); err != nil {
			t.Fatal(err)
		}
		b.shard.Call(r.Compact)
		b.shard.Turn(true)
		st, _ := b.log.State(7)
		return st.First
	}
	hear := func() {
		for range 2 {
			ack(3, 11)
			b.shard.Turn(true)
		}
	}

	write(keepEntries + 500)
	hear()
	if at := first(); at > 12 {
		t.Errorf("member 3 is late, and there; the log begins at %d already", at)
	}
	silent = 3
	for range 3 * activeTicks {
		st, _ := b.log.State(7)
		ack(2, st.Last)
		b.shard.Turn(true)
	}
	r.retention.KeepLog(3)
	kept := r.Status().Applied
	write(keepEntries + 500)
	if at := first(); at != kept+1 {
		t.Errorf("the log begins at %d, and member 3 is sent a state of %d", at, kept)
	}
	r.ReportSnapshot(3, false)
	if at := first(); at <= kept+1 {
		t.Errorf("member 3 is away, and the log begins at %d still", at)
	}
}

// A follower with a full disk answers heartbeats but appends nothing. Its entries must not stay for as long as they are few.
func TestCompactBoundsBytesForStuckFollower(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	m := b.genesis(7, 1, 2, 3)
	r := b.open(7, 1, m, 99)
	b.elect(r)
	term := r.Status().Term
	ack := func(member, index uint64) {
		resp := message(pb.MsgAppResp, member, 1, term)
		resp.Index = &index
		b.shard.Receive(r, resp)
	}
	stuck := r.Status().Applied
	const entries, perSegment = 120, 4
	for range entries {
		o := b.propose(r, strings.Repeat("v", 1<<20/(perSegment+1)))
		b.until("written", func() bool {
			st, _ := b.log.State(7)
			ack(2, st.Last)
			ack(3, stuck)
			return o.called > 0
		})
		if err := m.Checkpoint(); err != nil {
			t.Fatal(err)
		}
		b.shard.Call(r.Compact)
	}
	if st, _ := b.log.State(7); st.Last-st.First > 20*perSegment {
		t.Errorf("the log keeps %d of %d entries", st.Last-st.First, entries)
	}
}

func TestCompactKeepsLogForAbsentMember(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	r := b.open(7, 1, b.genesis(7, 1, 2, 3), 99)
	r.cfg.Home = func(member uint64) uint64 { return member }
	const last = 10 * keepEntries
	check := func(when string, want uint64) {
		t.Helper()
		if got := r.retention.unneeded(last, keepEntries); got != want {
			t.Errorf("%s: the log is truncated up to %d, want %d", when, got, want)
		}
	}
	b.shard.alive(2)
	b.shard.alive(3)
	check("follower, all servers live", last-keepEntries)
	b.shard.lost(3)
	check("follower, one server absent", 0)

	b.elect(r)
	ack := func(member, index uint64) {
		resp := message(pb.MsgAppResp, member, 1, r.Status().Term)
		resp.Index = &index
		b.shard.Receive(r, resp)
		b.shard.Turn(true)
	}
	proposal := message(pb.MsgProp, 1, 1, 0)
	for range last - r.applied {
		proposal.Entries = append(proposal.Entries, &pb.Entry{})
	}
	r.step(proposal)
	b.until("applied", func() bool {
		st, _ := b.log.State(7)
		ack(2, st.Last)
		return r.applied == last
	})
	check("new leader, no answer from the member", 0)
	ack(3, 20)
	for range 2 * activeTicks {
		ack(2, last)
	}
	check("member absent", 20)
	ack(3, 30)
	check("member catching up", 30)
	for range 2 * activeTicks {
		ack(2, last)
	}
	r.retention.compactTo(31)
	check("member behind the start of the log", last-keepEntries)
}

// The entries that were written during a transfer stay until the receiver has them, however many they are.
func TestCompactKeepsBacklogAfterSnapshot(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	m := b.genesis(7, 1, 2, 3)
	r := b.open(7, 1, m, 99)
	r.cfg.LogKept = 2
	b.elect(r)
	term := r.Status().Term
	ack := func(member, index uint64) {
		resp := message(pb.MsgAppResp, member, 1, term)
		resp.Index = &index
		b.shard.Receive(r, resp)
	}
	has := r.Status().Applied
	snapshot := has
	firstAfter := func(writes int) uint64 {
		for range writes {
			o := b.propose(r, "v")
			b.until("written", func() bool {
				st, _ := b.log.State(7)
				ack(2, st.Last)
				ack(3, has)
				return o.called > 0
			})
		}
		if err := m.Checkpoint(); err != nil {
			t.Fatal(err)
		}
		b.shard.Call(r.Compact)
		b.shard.Turn(true)
		st, _ := b.log.State(7)
		return st.First
	}
	r.retention.KeepLog(3)
	firstAfter(100)
	r.ReportSnapshot(3, true)
	if first := firstAfter(10); first != snapshot+1 {
		t.Errorf("the log begins at %d after a snapshot at %d", first, snapshot)
	}
	has += 50
	if first := firstAfter(10); first != has+1 {
		t.Errorf("the log begins at %d while the member has %d", first, has)
	}
	if first := firstAfter(200); first <= has+1 {
		t.Errorf("the log still begins at %d for a member that is stuck", first)
	}
}
