package replica

import (
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"
)

// read performs a read on the leader, and returns the members that received a heartbeat for it.
func (b *busyTrio) read() (o *outcome, asked []uint64) {
	b.lose = func(m *pb.Message) bool {
		if m.GetType() == pb.MsgHeartbeat && roundOf(m) != 0 {
			asked = append(asked, m.GetTo())
		}
		return false
	}
	o = &outcome{}
	b.leader.ReadIndex(func(err error) { o.Done(nil, err) })
	b.deliver()
	return o, asked
}

// readMuch reads until one member alone is asked, and returns it.
func (b *busyTrio) readMuch() uint64 {
	b.t.Helper()
	for range delayFrom {
		if _, asked := b.read(); len(asked) != 2 {
			b.t.Fatalf("one of a few reads asked %v", asked)
		}
	}
	o, asked := b.read()
	if o.called != 1 || o.err != nil || len(asked) != 1 {
		b.t.Fatalf("one of many reads asked %v: %+v", asked, *o)
	}
	return asked[0]
}

func TestManyReadsAskAMajorityOnly(t *testing.T) {
	b := newBusyTrio(t)
	b.readMuch()
	for range 3 * electionTicks {
		b.tick()
		b.deliver()
		for i := range 2 * delayFrom {
			if o, asked := b.read(); o.called != 1 || o.err != nil || (len(asked) == 2) != (i == 0) {
				t.Fatalf("read %d of a tick asked %v: %+v", i, asked, *o)
			}
		}
	}
}

func TestSparedMemberConfirmsForASilentOne(t *testing.T) {
	b := newBusyTrio(t)
	b.dead[b.readMuch()-1] = true
	o, _ := b.read()
	if o.called != 0 {
		t.Fatal("confirmed by nobody but the leader")
	}
	for range confirmTurns {
		b.bench(b.leader).shard.SendLate()
	}
	b.deliver()
	if o.called != 1 || o.err != nil {
		t.Fatalf("not confirmed by the member that is left: %+v", *o)
	}
	if o, _ = b.read(); o.called != 1 || o.err != nil {
		t.Fatalf("the next read waits again: %+v", *o)
	}
}
