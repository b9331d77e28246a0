package replica

import (
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"
)

// inlineTrio is an idle group whose shards allow inline turns.
type inlineTrio struct {
	*busyTrio
	late int // calls of scheduleLate
}

func newInlineTrio(t *testing.T) *inlineTrio {
	g := &inlineTrio{busyTrio: newBusyTrio(t)}
	for range 3 {
		g.tick()
	}
	g.deliver()
	for _, b := range g.nodes {
		b.shard.Turn(false)
		b.shard.AllowInline(func() { g.late++ })
	}
	return g
}

// relay passes messages on as peer connections do, without a turn of any shard's own goroutine.
func (g *inlineTrio) relay() {
	for range 10 {
		for _, b := range g.nodes {
			sent := b.sent
			b.sent = nil
			for _, o := range sent {
				to := g.reps[o.Message.GetTo()-1]
				to.shard.ReceiveAll([]Incoming{{to, o.Message}})
			}
		}
	}
}

// get starts a read, which is brief if it has a key.
func get(r *Replica, key string) *outcome {
	o := &outcome{}
	r.ReadKey(Read{Key: key, Done: func(err error) { o.Done(nil, err) }, Brief: key != ""})
	return o
}

func TestReadsWakeNoShard(t *testing.T) {
	g := newInlineTrio(t)
	for _, r := range g.reps {
		first, second := get(r, "k"), get(r, "k")
		if first.called != 0 || second.called != 0 {
			t.Fatalf("member %d released a read without a confirmation", r.ID())
		}
		g.relay()
		if first.called != 1 || first.err != nil || second.called != 1 || second.err != nil {
			t.Fatalf("reads at member %d: %+v, %+v", r.ID(), *first, *second)
		}
	}
	for i, b := range g.nodes {
		if !b.shard.inbox.idle() {
			t.Errorf("the shard of member %d was woken", i+1)
		}
	}
}

func TestInlineTurnSchedulesDeferredHeartbeats(t *testing.T) {
	g := newInlineTrio(t)
	for range 2 * delayFrom {
		get(g.leader, "k")
		g.relay()
	}
	if !g.leader.shard.Late() || g.late == 0 {
		t.Fatalf("messages are deferred: %v; scheduleLate was called %d times", g.leader.shard.Late(), g.late)
	}
}

// A callback that is not brief may do any work, so a peer connection must not run it.
func TestLengthyReadIsReleasedByTheShard(t *testing.T) {
	g := newInlineTrio(t)
	for _, r := range g.reps {
		o := get(r, "")
		g.relay()
		if o.called != 0 {
			t.Fatalf("member %d ran the callback inline", r.ID())
		}
		g.deliver()
		if o.called != 1 || o.err != nil {
			t.Fatalf("read at member %d: %+v", r.ID(), *o)
		}
	}
}

func TestInlineTurnNeverApplies(t *testing.T) {
	g := newInlineTrio(t)
	applied := g.quick.applied
	g.write() // The commit update is deferred, so the next heartbeat carries the commit index.
	if g.quick.applied != applied {
		t.Fatal("the follower has already applied the write")
	}
	get(g.leader, "k")
	g.relay()
	if g.quick.applied != applied {
		t.Fatal("a heartbeat applied an entry inline")
	}
	g.deliver()
	if g.quick.applied == applied {
		t.Fatal("the heartbeat was dropped")
	}
}

func TestOtherTermsAreLeftToTheShard(t *testing.T) {
	g := newInlineTrio(t)
	for _, typ := range []pb.MessageType{pb.MsgHeartbeat, pb.MsgHeartbeatResp} {
		for _, r := range g.reps {
			r.shard.Turn(false)
			term := r.term
			m := &pb.Message{Type: &typ, From: new(r.ID()%3 + 1), To: new(r.ID()), Term: new(term + 1), Context: []byte{1, 0, 0, 0, 0, 0, 0, 0}}
			r.shard.ReceiveAll([]Incoming{{r, m}})
			if r.term != term || r.shard.inbox.idle() {
				t.Fatalf("member %d handled a %v of a later term inline", r.ID(), typ)
			}
		}
	}
}

func TestReadDuringATurnIsQueued(t *testing.T) {
	g := newInlineTrio(t)
	var o *outcome
	g.leader.shard.Call(func() { o = get(g.leader, "k") })
	g.leader.shard.Turn(false)
	if len(g.leader.reads.asked) != 0 {
		t.Fatal("a turn ran within another one")
	}
	g.deliver()
	if o.called != 1 || o.err != nil {
		t.Fatalf("read: %+v", *o)
	}
}

// panickingEnv fails like a broken invariant in the middle of a turn.
type panickingEnv struct{ Env }

func (panickingEnv) Send([]Outgoing) { panic("broken invariant") }

func TestPanicOfAnInlineReadReachesTheShard(t *testing.T) {
	g := newInlineTrio(t)
	s := g.leader.shard
	env := s.env
	s.env = panickingEnv{env}
	get(g.leader, "k")
	s.env = env
	defer func() {
		if recover() == nil {
			t.Error("the panic was lost")
		}
	}()
	s.Turn(false)
}
