package replica

import (
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A member that stalled for some seconds answers all heartbeats of that time at once. It must
// not be sent the same entries once for each: that was hundreds of megabytes, and the group's leader
// built them for ten seconds.
func TestStoppedMemberIsNotFlooded(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	m := b.genesis(7, 1, 2, 3)
	r := b.open(7, 1, m, 99)
	b.elect(r)

	var heartbeats []*pb.Message // for member 3, which is silent
	deliver := func() {
		sent := b.sent
		b.sent = nil
		for _, o := range sent {
			msg := o.Message
			if msg.GetTo() == 3 {
				if msg.GetType() == pb.MsgHeartbeat {
					heartbeats = append(heartbeats, msg)
				}
				continue
			}
			resp := &pb.Message{From: msg.To, To: msg.From, Term: msg.Term}
			switch msg.GetType() {
			case pb.MsgApp:
				resp.Type = pb.MsgAppResp.Enum()
				resp.Index = new(msg.GetIndex() + uint64(len(msg.GetEntries())))
			case pb.MsgHeartbeat:
				resp.Type, resp.Context = pb.MsgHeartbeatResp.Enum(), msg.Context
			default:
				continue
			}
			b.shard.Receive(r, resp)
		}
	}
	value := strings.Repeat("v", 10_000)
	for range 50 {
		o := b.propose(r, value)
		b.until("acknowledged", func() bool { deliver(); return o.called > 0 })
	}
	const rounds = 2000
	for range rounds {
		read := false
		r.ReadIndex(func(err error) { read = err == nil })
		b.until("read", func() bool { deliver(); return read })
	}
	if len(heartbeats) > 4*heartbeatsMax {
		t.Errorf("%d heartbeats were sent to a member that answered none", len(heartbeats))
	}

	// The same number of answers, as if none had been held back, a while later.
	for range heartbeatTicks {
		b.shard.Turn(true)
	}
	b.sent = nil
	for range rounds {
		b.shard.Receive(r, &pb.Message{Type: pb.MsgHeartbeatResp.Enum(), From: new(uint64(3)), To: new(uint64(1)), Term: new(r.Status().Term)})
	}
	b.shard.Turn(false)
	if n := entriesTo(b.sent, 3); n == 0 || n > 100 {
		t.Errorf("%d entries were sent to a member that lacks 50", n)
	}
	heartbeat := func() {
		for range heartbeatTicks {
			b.shard.Turn(true)
		}
		b.sent = nil
		b.shard.Receive(r, &pb.Message{Type: pb.MsgHeartbeatResp.Enum(), From: new(uint64(3)), To: new(uint64(1)), Term: new(r.Status().Term)})
		b.shard.Turn(false)
	}
	// On a slow link, heartbeats overtake the entries. They are repeated only when an empty append shows their loss.
	heartbeat()
	i := slices.IndexFunc(b.sent, func(o Outgoing) bool { return o.Message.GetTo() == 3 && o.Message.GetType() == pb.MsgApp })
	if n := entriesTo(b.sent, 3); i < 0 || n > 0 {
		t.Fatalf("want an empty append, got %d entries in %d messages", n, len(b.sent))
	}
	empty := b.sent[i].Message
	b.shard.Receive(r, &pb.Message{Type: pb.MsgAppResp.Enum(), From: empty.To, To: empty.From, Term: empty.Term, Index: empty.Index})
	heartbeat()
	if entriesTo(b.sent, 3) == 0 {
		t.Error("a lost message is never sent again")
	}
}

func entriesTo(sent []Outgoing, member uint64) (n int) {
	for _, o := range sent {
		if o.Message.GetTo() == member && o.Message.GetType() == pb.MsgApp {
			n += len(o.Message.GetEntries())
		}
	}
	return n
}

// Members hear of a commit with the next entries, or when the shard's driver says so, and not in
// a message of its own at once.
func TestNewsOfCommitTravelsWithEntries(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	r := b.open(7, 1, b.genesis(7, 1, 2, 3), 99)
	b.elect(r)
	b.shard.SendLate()

	var committed, alone uint64 // told with entries, and without
	deliver := func() {
		sent := b.sent
		b.sent = nil
		for _, o := range sent {
			m := o.Message
			if m.GetTo() != 2 || m.GetType() != pb.MsgApp {
				continue
			}
			if len(m.GetEntries()) == 0 {
				alone = max(alone, m.GetCommit())
				continue
			}
			committed = max(committed, m.GetCommit())
			b.shard.Receive(r, &pb.Message{
				Type: pb.MsgAppResp.Enum(), From: m.To, To: m.From, Term: m.Term,
				Index: new(m.GetIndex() + uint64(len(m.GetEntries()))),
			})
		}
	}
	deliver()
	alone = 0
	var last uint64
	for range 5 {
		o := b.propose(r, "v")
		b.until("acknowledged", func() bool { deliver(); return o.called > 0 })
		if committed < last {
			t.Errorf("entries tell of commit %d after %d", committed, last)
		}
		last = r.Status().Committed
	}
	if alone != 0 {
		t.Errorf("commit %d was told alone", alone)
	}
	b.shard.SendLate()
	deliver()
	if alone != last {
		t.Errorf("told late of commit %d instead of %d", alone, last)
	}
	alone = 0
	b.shard.SendLate()
	deliver()
	if alone != 0 {
		t.Error("told twice")
	}
}

// probeOf returns an append without entries, for a follower that has the leader's whole log.
func probeOf(leader, follower *Replica) *pb.Message {
	st := leader.Status()
	return &pb.Message{
		Type: pb.MsgApp.Enum(), From: new(leader.ID()), To: new(follower.ID()),
		Term: &st.Term, LogTerm: &st.Term, Index: &st.Committed, Commit: &st.Committed,
	}
}

func TestCommitUpdateIsNotAcknowledged(t *testing.T) {
	g := newTimedTrio(t, 2*timedStep, timedStep)
	acks := 0
	g.lose = func(m *pb.Message) bool {
		if m.GetType() == pb.MsgAppResp && m.GetFrom() == g.follower.ID() {
			acks++
		}
		return false
	}
	settle := func() {
		for range 4 * lateAfter / timedStep {
			g.step()
		}
	}
	settle()
	acks = 0
	g.offer(1, 0, g.put)
	settle()
	if applied, want := g.follower.Status().Applied, g.leader.Status().Applied; acks != 1 || applied != want {
		t.Fatalf("the follower sent %d acknowledgements for one put, and applied %d of %d entries", acks, applied, want)
	}
	g.follower.shard.Receive(g.follower, probeOf(g.leader, g.follower))
	settle()
	if acks != 2 {
		t.Error("a probe was not answered")
	}
}

// The leader must learn how far a follower's log reaches even if the only acknowledgement was lost.
func TestLostAcknowledgementIsRepeated(t *testing.T) {
	g := newTimedTrio(t, 2*timedStep, timedStep)
	g.offer(1, 0, g.put)
	last, lost := g.leader.Status().Committed+1, false
	g.lose = func(m *pb.Message) bool {
		first := !lost && m.GetType() == pb.MsgAppResp && m.GetFrom() == g.follower.ID() && m.GetIndex() == last
		lost = lost || first
		return first
	}
	g.offer(1, 0, g.put)
	for end := g.now + (heartbeatTicks+1)*TickInterval; g.now < end; {
		g.step()
	}
	if acked := g.leader.flow.acked(g.leader.flow.to(g.follower.ID())); !lost || acked != last {
		t.Errorf("the leader knows that the follower has %d of %d entries (lost: %v)", acked, last, lost)
	}
}

// A client that puts one value after another causes no separate commit updates, whenever the shard's timer fires.
func TestCommitUpdateWaitsForNextAppend(t *testing.T) {
	g := newTimedTrio(t, 2*timedStep, timedStep)
	g.offer(1, 0, g.put)
	updates := 0
	g.lose = func(m *pb.Message) bool {
		if m.GetType() == pb.MsgApp && len(m.GetEntries()) == 0 {
			updates++
		}
		return false
	}
	g.offer(delayFrom/2, 7*timedStep, g.put)
	if updates > 0 {
		t.Errorf("%d commit updates were sent separately", updates)
	}
}

// sentTo counts a replica's messages of one type to a member.
func sentTo(b *bench, r *Replica, typ pb.MessageType, member uint64) (n int) {
	for _, o := range b.sent {
		if o.From == r && o.Message.GetType() == typ && o.Message.GetTo() == member {
			n++
		}
	}
	return n
}

// twoGroupsAfterPut returns two leaders. The first has just committed a command, which only member 2 has acknowledged.
func twoGroupsAfterPut(t *testing.T) (b *bench, written, other *Replica) {
	b = newSteppedBench(t, vfs.NewMem())
	written, other = b.openFor(t, 1, nil, 1, 2, 3), b.openFor(t, 2, nil, 1, 2, 3)
	b.lead(t, written, other)
	o := b.propose(written, "v")
	b.until("committed", func() bool {
		b.sync()
		b.answer()
		return o.called > 0
	})
	b.sent = nil
	return b, written, other
}

func TestAcknowledgedAppendReplacesOneHeartbeat(t *testing.T) {
	b, r, _ := twoGroupsAfterPut(t)
	for range 3 * heartbeatTicks {
		b.shard.Turn(true)
	}
	if current, silent := sentTo(b, r, pb.MsgHeartbeat, 2), sentTo(b, r, pb.MsgHeartbeat, 3); current != 2 || silent != 3 {
		t.Errorf("%d heartbeats to the current member and %d to the silent one, want 2 and 3", current, silent)
	}
}

func TestCommitUpdateLeavesWithAnotherGroupsAppend(t *testing.T) {
	b, written, other := twoGroupsAfterPut(t)
	b.propose(other, "v")
	b.shard.Turn(false)
	if n := sentTo(b, written, pb.MsgApp, 2); n != 1 {
		t.Errorf("%d commit updates were sent, want 1", n)
	}
}
