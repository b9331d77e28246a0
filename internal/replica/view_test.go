package replica

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The leader is lost after it has notified only member 3 that a change is committed.
func TestViewSpreadsCommittedMembership(t *testing.T) {
	b := newBench(t, vfs.NewMem())
	r := b.open(7, 1, b.genesis(7, 1, 2, 3), 99)
	change, err := proto.Marshal(&pb.ConfChangeV2{Changes: []*pb.ConfChangeSingle{{Type: pb.ConfChangeAddNode.Enum(), NodeId: new(uint64(4))}}})
	if err != nil {
		t.Fatal(err)
	}
	at := View{Index: GenesisIndex + 1, Term: 2}
	b.shard.Receive(r, &pb.Message{
		Type: pb.MsgApp.Enum(), From: new(uint64(2)), To: new(uint64(1)), Term: &at.Term,
		Index: new(uint64(GenesisIndex)), LogTerm: new(uint64(GenesisTerm)), Commit: new(uint64(GenesisIndex)),
		Entries: []*pb.Entry{{Index: &at.Index, Term: &at.Term, Type: pb.EntryConfChangeV2.Enum(), Data: change}},
	})
	b.until("in the log", func() bool { st, _ := b.log.State(7); return st.Last == at.Index })
	r.PeerGone(2)
	b.until("without a leader", func() bool { return r.Status().Leader == 0 })
	if v, ok := b.shard.ExchangeView(r, 3, View{Index: at.Index, Term: 3}); !ok || v.Index != GenesisIndex {
		t.Fatalf("after hearing of another entry at that index: %+v, %v", v, ok)
	}
	if v, ok := b.shard.ExchangeView(r, 3, at); ok {
		t.Fatalf("it answers %+v before it has applied the change", v)
	}
	b.until("applied", func() bool { return r.Status().Applied == at.Index })
	if v, ok := b.shard.ExchangeView(r, 3, at); !ok || v.Leader != 0 || !slices.Contains(v.Voters, 4) {
		t.Errorf("%+v, %v", v, ok)
	}
}
