package replica

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// bulkClocks are the clocks of a BulkLimiter. Only the test advances them.
type bulkClocks struct{ now, large time.Duration }

func (c *bulkClocks) limiter() *BulkLimiter {
	return NewBulkLimiter(2, func() time.Duration { return c.now }, func() time.Duration { return c.large })
}

func bulkBench(t *testing.T, w *BulkQueue, groups int) (*bench, []*Replica) {
	b := newBench(t, vfs.NewMem())
	b.shard.LimitBulk(w)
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
	b, all := bulkBench(t, new(bulkClocks).limiter().NewQueue(), groups+1)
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
				done += o.called
				if o.called > 0 && (o.err != nil || o.result != i+1) {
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
			var clocks bulkClocks
			w := clocks.limiter().NewQueue()
			b, all := bulkBench(t, w, 2)
			w.batches, w.bytes = []bulkBatch{{size: bulkWindowBytes}}, bulkWindowBytes // A batch that never commits.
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
			clocks.now += bulkStall + 1
			b.shard.Turn(true)
			b.until("answered", func() bool { return second.called > 0 })
			if second.err != nil {
				t.Error(second.err)
			}
		})
	}
}

func bytesInFlight(all ...*Replica) (n int) {
	for _, r := range all {
		n += r.inflight.bytes
	}
	return n
}

// Writes to many groups fill the window together, and the groups that it admits share a turn.
func TestBulkWindowCountsSmallWrites(t *testing.T) {
	const groups, size = 100, 30_000
	w := new(bulkClocks).limiter().NewQueue()
	b, all := bulkBench(t, w, groups)
	var outcomes []*outcome
	for _, r := range all {
		outcomes = append(outcomes, b.propose(r, strings.Repeat("x", size)))
	}
	submitted := b.shard.writes.begun
	b.until("all are answered", func() bool {
		if n := bytesInFlight(all...); n > bulkWindowBytes+bulkFreeBytes {
			t.Fatalf("%d bytes are in flight", n)
		}
		return !slices.ContainsFunc(outcomes, func(o *outcome) bool { return o.called == 0 })
	})
	if n := b.shard.writes.begun - submitted; n > groups/4 {
		t.Errorf("%d writes took %d log submissions", groups, n)
	}
	if w.bytes != 0 || w.free.Load() != 0 || len(w.waiting) != 0 || b.shard.bulkWaiters != 0 {
		t.Errorf("an idle window counts %d and %d bytes, and %d and %d waiters", w.bytes, w.free.Load(), len(w.waiting), b.shard.bulkWaiters)
	}
}

// The shards of an account each have a window, but share one while another account is writing.
func TestBulkWindowOfSeveralShards(t *testing.T) {
	for _, contended := range []bool{false, true} {
		limiter := new(bulkClocks).limiter()
		w, rival := limiter.NewQueue(), limiter.NewQueue()
		first, a := bulkBench(t, w, 1)
		second, b := bulkBench(t, w, 1)
		if contended {
			rival.noteWrite()
		}
		large := strings.Repeat("x", bulkWindowBytes*3/4)
		w.batches, w.bytes = []bulkBatch{{size: len(large)}}, len(large) // The first shard's, which stays in flight.
		o := second.propose(b[0], large)
		second.shard.Turn(false)
		if b[0].awaitsBulk != contended {
			t.Fatalf("contended is %t, and the second shard waits: %t", contended, b[0].awaitsBulk)
		}
		small := first.propose(a[0], "small")
		first.until("a small write overtakes", func() bool { return small.called > 0 })
		w.batches[0].pack = &pack{bulk: true}
		w.remove(w.batches[0].pack)
		second.until("answered", func() bool { return o.called > 0 })
	}
}

// Large writes get half of the log's time and of the CPUs while another account is writing, and all of them otherwise.
func TestBulkSharesTheServer(t *testing.T) {
	for _, c := range []struct {
		name        string
		size        int
		log, others time.Duration // that each write spends in the log, and elsewhere
		turns       time.Duration // that the account's shards spend on each write, on two CPUs
		rival       bool
		least, most float64 // share of the time in which a write is in flight
	}{
		{"alone", 1_000_000, 10 * time.Millisecond, 0, 0, false, 1, 1},
		{"contended", 1_000_000, 10 * time.Millisecond, 0, 0, true, 0.45, 0.55},
		{"contended, but waiting for the network", 1_000_000, 10 * time.Millisecond, 30 * time.Millisecond, 0, true, 1, 1},
		{"contended, with one CPU busy", 1_000_000, 0, 10 * time.Millisecond, 10 * time.Millisecond, true, 1, 1},
		{"contended, with both CPUs busy", 1_000_000, 0, 10 * time.Millisecond, 20 * time.Millisecond, true, 0.45, 0.55},
		{"contended, on a disk that stalls", 1_000_000, 400 * time.Millisecond, 0, 0, true, 0.75, 0.85},
		{"contended, with entries beyond the window", 4_000_000, 10 * time.Millisecond, 30 * time.Millisecond, 0, true, 0.2, 0.3},
	} {
		t.Run(c.name, func(t *testing.T) {
			const writes = 30
			var clocks bulkClocks
			limiter := clocks.limiter()
			w, rival := limiter.NewQueue(), limiter.NewQueue()
			b, all := bulkBench(t, w, 1)
			value := strings.Repeat("x", c.size)
			for range writes {
				if c.rival {
					rival.noteWrite()
				}
				o := b.propose(all[0], value)
				for b.shard.Turn(false); all[0].awaitsBulk; b.shard.Turn(false) {
					clocks.now += time.Millisecond
					if clocks.now > time.Minute {
						t.Fatal("the pause does not end")
					}
					b.shard.SendLate()
				}
				clocks.now, clocks.large = clocks.now+c.log+c.others, clocks.large+c.log
				w.turnTime.Add(int64(c.turns))
				b.until("answered", func() bool { return o.called > 0 })
			}
			if share := float64(writes*(c.log+c.others)) / float64(clocks.now); share < c.least || share > c.most {
				t.Errorf("writes were in flight for %.2f of the time, want %.2f to %.2f", share, c.least, c.most)
			}
		})
	}
}
