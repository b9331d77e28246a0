package replica

import (
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func bulkBench(t *testing.T, groups int) (*bench, []*Replica) {
	b := newBench(t, vfs.NewMem())
	b.shard.LimitBulk()
	var all []*Replica
	for g := range wal.GroupID(groups) {
		r := b.open(g+1, 1, b.genesis(g+1, 1), 99)
		b.until("leads", func() bool { return r.Status().Leading })
		all = append(all, r)
	}
	return b, all
}

func TestBulkWindowIsSharedInTurns(t *testing.T) {
	const groups, puts, size = 3, 6, 600 << 10
	b, all := bulkBench(t, groups+1)
	outcomes := make([][]*outcome, groups)
	for g, r := range all[:groups] {
		for range puts {
			outcomes[g] = append(outcomes[g], b.propose(r, strings.Repeat("x", size)))
		}
	}
	small := b.propose(all[groups], "small")
	b.until("all are answered", func() bool {
		inFlight, least, most := 0, puts, 0
		for g, r := range all[:groups] {
			inFlight += r.inflight.bytes
			done := 0
			for i, o := range outcomes[g] {
				if done += o.called; o.called > 0 && (o.err != nil || o.result != i+1) {
					t.Fatalf("group %d, command %d: %+v", g, i, *o)
				}
			}
			least, most = min(least, done), max(most, done)
		}
		switch {
		case inFlight > bulkWindowBytes:
			t.Fatalf("%d bytes are in flight", inFlight)
		case most > least+1:
			t.Fatalf("one group has %d answers and another %d", most, least)
		case most > 1 && small.called == 0:
			t.Fatal("a small command waits behind the bulk")
		}
		return least == puts
	})
}

func TestBulkWindowOutlastsItsHolder(t *testing.T) {
	for _, end := range []string{"stalls", "closes while waiting"} {
		t.Run(end, func(t *testing.T) {
			b, all := bulkBench(t, 2)
			b.shard.bulk.add([]*pack{{size: bulkWindowBytes}}, 0) // A batch that never commits.
			large := strings.Repeat("x", 2*bulkWindowBytes)
			b.propose(all[0], large)
			second := b.propose(all[1], large)
			b.shard.Turn(false)
			if all[0].inflight.bytes+all[1].inflight.bytes > 0 {
				t.Fatal("a batch was proposed into a full window")
			}
			if end != "stalls" {
				b.shard.Close(all[0])
			}
			for range bulkStallTicks + 1 {
				b.shard.Turn(true)
			}
			b.until("answered", func() bool { return second.called > 0 })
			if second.err != nil {
				t.Error(second.err)
			}
		})
	}
}
