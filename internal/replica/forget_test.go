package replica

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// forgetRig is the leader of three members. Member 2 acknowledges every entry.
type forgetRig struct {
	*bench
	t *testing.T
	r *Replica
	m *register
}

func newForgetRig(t *testing.T) *forgetRig {
	f := &forgetRig{bench: newBench(t, vfs.NewMem()), t: t}
	f.m = f.genesis(7, 1, 2, 3)
	f.r = f.open(7, 1, f.m, 99)
	f.elect(f.r)
	return f
}

func (f *forgetRig) ack(member uint64) {
	st, _ := f.log.State(7)
	resp := message(pb.MsgAppResp, member, 1, f.r.Status().Term)
	resp.Index = &st.Last
	f.shard.Receive(f.r, resp)
}

// write commits a few entries, and returns the last index.
func (f *forgetRig) write() uint64 {
	for range 5 {
		o := f.propose(f.r, "v")
		f.until("written", func() bool {
			f.ack(2)
			return o.called > 0
		})
	}
	return f.m.Applied().Index
}

func (f *forgetRig) expect(index uint64, force bool, want error) {
	f.t.Helper()
	f.shard.Turn(true)
	before, _ := f.log.State(7)
	err := f.r.Forget(index, force)
	first := before.First
	if want == nil {
		first = index + 1
	}
	if after, _ := f.log.State(7); !errors.Is(err, want) || after.First != first {
		f.t.Fatalf("Forget(%d, %t) = %v, want %v; the log starts at %d, want %d", index, force, err, want, after.First, first)
	}
}

func TestForgetNeedsDurableEntries(t *testing.T) {
	f := newForgetRig(t)
	durable := f.write()
	f.m.durable = f.m.at
	applied := f.write()
	f.ack(3)
	f.expect(durable+1, true, ErrNotDurable)
	f.expect(durable, false, nil)
	f.m.durable = f.m.at
	f.expect(applied, false, nil)
}

func TestForgetWaitsForALaggingMemberUnlessForced(t *testing.T) {
	f := newForgetRig(t)
	index := f.write()
	f.m.durable = f.m.at
	f.expect(index, false, ErrLogNeeded)
	f.expect(index, true, nil)
}

func TestForgetSparesTheReceiverOfASnapshot(t *testing.T) {
	f := newForgetRig(t)
	snapshot := f.write()
	f.ack(3)
	f.shard.Turn(true)
	f.r.retention.KeepLog(3)
	index := f.write()
	f.m.durable = f.m.at
	f.expect(index, true, ErrLogNeeded)
	f.expect(snapshot, true, nil)

	f.r.ReportSnapshot(3, true)
	f.expect(index, true, ErrLogNeeded) // It has yet to catch up.
	f.ack(3)
	f.expect(index, false, nil)
}
