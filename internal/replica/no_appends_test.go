package replica

import (
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"
)

// A member that has discarded its state must not count toward the majority for a new entry. But the leader has to learn
// where its log ends, or it would send no snapshot.
func TestNoAppendsAcknowledgesNothingNew(t *testing.T) {
	b, r := openLogOnly(t, 10)
	r.cfg.NoAppends = true
	const last = uint64(GenesisIndex + 110)
	for _, after := range []uint64{last, last + 50} {
		answers := b.tell(r, &pb.Message{
			Type: pb.MsgApp.Enum(), From: new(uint64(2)), Term: new(uint64(5)), Index: &after, LogTerm: new(uint64(5)),
			Entries: []*pb.Entry{{Index: new(after + 1), Term: new(uint64(5)), Type: pb.EntryNormal.Enum(), Data: theirPack("new")}},
		})
		if len(answers) != 1 || answers[0].GetReject() != (after > last) || answers[0].GetIndex() != after {
			t.Errorf("answers to an entry after %d: %v", after, answers)
		}
	}
	if st, _ := b.log.State(7); st.Last != last {
		t.Errorf("the log ends at %d", st.Last)
	}
}

func TestLacks(t *testing.T) {
	b, _ := openLogOnly(t, 10)
	const last = uint64(GenesisIndex + 110)
	for _, tt := range []struct {
		name string
		at   Entry
		want bool
	}{
		{"compacted", Entry{Index: GenesisIndex + 1, Term: 2}, false},
		{"the last entry", Entry{Index: last, Term: 5}, false},
		{"beyond the end", Entry{Index: last + 1, Term: 5}, true},
		{"another term", Entry{Index: last - 1, Term: 6}, true},
	} {
		if got := Lacks(b.log, 7, tt.at); got != tt.want {
			t.Errorf("%s: got %t", tt.name, got)
		}
	}
}
