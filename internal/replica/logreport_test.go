package replica

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cleatkv/cleat/sim/simfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

func TestDiagnose(t *testing.T) {
	intact := func(id, term, index uint64) Remains { return Remains{Member: id, LastTerm: term, LastIndex: index} }
	lost := func(id uint64) Remains { return Remains{Member: id, Lost: true, LastTerm: 99, LastIndex: 99} }
	for _, c := range []struct {
		voters int
		all    []Remains
		why    string
		best   uint64
	}{
		{3, []Remains{lost(1), intact(2, 5, 20), intact(3, 5, 21)}, "", 3},
		{2, []Remains{lost(1), intact(2, 5, 20)}, "half of its replicas are lost (1)", 2},
		{2, []Remains{lost(1), intact(2, 5, 20), intact(9, 6, 30)}, "half", 2}, // 9 has no vote.
		{4, []Remains{lost(1), lost(2), intact(3, 5, 30), intact(4, 6, 20)}, "half", 4},
		{3, []Remains{lost(1), lost(2), intact(3, 5, 20)}, "writes may be missing", 3},
		{2, []Remains{lost(1), lost(2)}, "writes may be missing", 0},
		{2, []Remains{intact(1, 5, 20)}, "replica 2 has not reported", 1},
		{2, []Remains{intact(1, 5, 20), {Member: 2, Waits: "for entries"}}, "replica 2 waits: for entries", 1},
	} {
		why, best := Diagnose([]uint64{1, 2, 3, 4}[:c.voters], c.all)
		if best != c.best || !strings.Contains(why, c.why) || (why == "") != (c.why == "") {
			t.Errorf("%+v: %q, best %d", c, why, best)
		}
	}
}

// A replica's report describes its log, including the membership changes in it.
func TestRemainsOf(t *testing.T) {
	b := newSteppedBench(t, simfs.New(1, simfs.Journal))
	m := b.steppedGenesis(7, 2, 1)
	put := func(typ pb.EntryType, index, term uint64) {
		b.log.Submit([]wal.Update{{
			Group: 7, Entries: []wal.Entry{{Index: index, Term: term, Type: uint8(typ), Data: theirPack("v")}},
			Hard: &wal.HardState{Term: 9, Commit: GenesisIndex + 1},
		}}, nil)
		b.sync()
	}
	put(pb.EntryNormal, GenesisIndex+1, 5)
	put(pb.EntryNormal, GenesisIndex+2, 6)
	want := Remains{Member: 1, LastTerm: 6, LastIndex: GenesisIndex + 2, Commit: GenesisIndex + 1, Voters: []uint64{1, 2}}
	if got, err := RemainsOf(b.log, 7, 1, m.at); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%+v, %v", got, err)
	}
	put(pb.EntryConfChangeV2, GenesisIndex+3, 6)
	if got, _ := RemainsOf(b.log, 7, 1, m.at); !got.Changing {
		t.Error("a change of the membership in the log was not seen")
	}
	// A state that was installed, and whose log is not reset yet.
	ahead := Entry{Index: GenesisIndex + 50, Term: 8, Conf: m.at.Conf}
	if got, err := RemainsOf(b.log, 7, 1, ahead); err != nil || got.LastIndex != ahead.Index || got.LastTerm != 8 || got.Changing {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := RemainsOf(b.log, 8, 1, m.at); !errors.Is(err, ErrLost) {
		t.Errorf("without a log: %v", err)
	}
}
