package delivery

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// testWatcher is the client of a pull watcher, which receives nothing until it fetches.
type testWatcher struct {
	g    *group
	name string
	ch   <-chan sent
}

func (g *group) tryWatch(cfg api.ConsumerConfig) (*testWatcher, *api.Error) {
	cfg.Name, cfg.AckPolicy, cfg.InactiveThreshold = fmt.Sprint("w", rand.Uint64()), api.AckNone, time.Hour
	q := &api.ConsumerCreateRequest{Config: cfg}
	consumer.Normalize(&q.Config, &g.config)
	refused := consumer.Check(&q.Config, &g.config, consumer.Limits{})
	if refused == nil {
		g.set.CreateLocal(g.machine, q, 0, func(_ *api.ConsumerInfo, err *api.Error) { refused = err })
	}
	return &testWatcher{g, cfg.Name, g.listen("P." + cfg.Name)}, refused
}

func (g *group) watch(cfg api.ConsumerConfig) *testWatcher {
	g.t.Helper()
	w, refused := g.tryWatch(cfg)
	if refused != nil {
		g.t.Fatal(refused)
	}
	return w
}

func from(seq uint64) api.ConsumerConfig {
	return api.ConsumerConfig{DeliverPolicy: api.DeliverByStartSequence, OptStartSeq: seq}
}

func (w *testWatcher) info() *api.ConsumerInfo { return w.g.set.Get(w.name).Info() }

// fetch returns the revisions of at most n messages, and the pending count that came with the last one.
func (w *testWatcher) fetch(n int) (revisions []uint64, pending uint64) {
	w.g.t.Helper()
	w.g.account.Publish(nil, "$JS.API.CONSUMER.MSG.NEXT.KV_b."+w.name, "P."+w.name, nil, fmt.Appendf(nil, `{"batch":%d,"no_wait":true}`, n))
	for len(revisions) < n {
		select {
		case m := <-w.ch:
			tokens := strings.Split(m.reply, ".")
			if len(tokens) != 9 {
				return revisions, pending
			}
			seq, _ := strconv.ParseUint(tokens[5], 10, 64)
			pending, _ = strconv.ParseUint(tokens[8], 10, 64)
			revisions = append(revisions, seq)
		case <-time.After(30 * time.Second):
			w.g.t.Fatal("the fetch does not end")
		}
	}
	return revisions, pending
}

// expect checks everything that the watcher receives now, and its skips so far.
func (w *testWatcher) expect(skips uint64, want ...uint64) {
	w.g.t.Helper()
	announced := w.info().NumPending
	got, pending := w.fetch(1000)
	if !slices.Equal(got, want) || pending != 0 {
		w.g.t.Errorf("received %v with %d pending, want %v", got, pending, want)
	}
	if skips == 0 && announced != uint64(len(want)) {
		w.g.t.Errorf("%d were pending, want %d", announced, len(want))
	}
	if n := w.info().NumSkips; n != skips {
		w.g.t.Errorf("%d skips, want %d", n, skips)
	}
}

func write(key, header string, size int) []byte {
	var h []byte
	if header != "" {
		h = []byte("NATS/1.0\r\n" + header + "\r\n\r\n")
	}
	return stream.AppendPublish(nil, "$KV.b."+key, h, make([]byte, size))
}

func putOf(key string) []byte    { return write(key, "", 1) }
func deleteOf(key string) []byte { return write(key, "KV-Operation: DEL", 0) }
func purgeOf(key string) []byte  { return write(key, "KV-Operation: PURGE\r\nNats-Rollup: sub", 0) }
func dropOf(filter string) []byte {
	return stream.EncodePurge(&stream.Purge{Filter: "$KV.b." + filter})
}

// smallLog is the budget of tests in which watchers leave the window.
const smallLog = 64 << 10

func watchedBucket(t *testing.T, history int64, metadata map[string]string) *group {
	return bucketWith(t, smallLog).configure(history, metadata)
}

func (g *group) configure(history int64, metadata map[string]string) *group {
	g.config.MaxMsgsPerSubject, g.config.AllowRollup, g.config.AllowMsgTTL, g.config.Metadata = history, true, true, metadata
	g.apply(stream.EncodeConfigure(&stream.Configure{Config: g.config, Revision: 2, Created: 1}))
	return g
}

// flood pushes everything before it out of the window, with two revisions of one key. Further commands share the log
// entry, so that no watcher runs in between.
func (g *group) flood(then ...[]byte) {
	g.apply(append([][]byte{write("flood", "", smallLog), write("flood", "", smallLog)}, then...)...)
}

func TestWatcherReceivesSupersededRevisions(t *testing.T) {
	g := watchedBucket(t, 1, nil)
	g.apply(putOf("a"), putOf("a"))
	w := g.watch(api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject, FilterSubject: "$KV.b.>"})
	g.apply(putOf("a"), putOf("a"), deleteOf("a"), putOf("b"), purgeOf("b"))
	w.expect(0, 2, 3, 4, 5, 6, 7)
	g.watch(api.ConsumerConfig{}).expect(0, 5, 7)               // A history shows only what the bucket keeps.
	g.watch(from(1)).expect(0, 1, 2, 3, 4, 5, 7)                // The purge has erased revision 6.
	g.watch(api.ConsumerConfig{Sourcing: true}).expect(0, 5, 7) // So does a copy.
	start := time.Unix(0, 1)
	g.watch(api.ConsumerConfig{DeliverPolicy: api.DeliverByStartTime, OptStartTime: &start}).expect(0, 1, 2, 3, 4, 5, 7)
}

func TestRemovedValuesAreNotDelivered(t *testing.T) {
	g := watchedBucket(t, 1, nil)
	w := g.watch(api.ConsumerConfig{})
	g.apply(putOf("a"), deleteOf("a"), putOf("a"), write("a", "Nats-TTL: 1s", 1), putOf("b"), putOf("b"), putOf("c"))
	g.skew = time.Minute
	g.apply(stream.EncodeExpire(), dropOf("b"))
	w.expect(0, 2, 7)
	g.watch(from(1)).expect(0, 2, 7)
}

func TestResumeBeforeCompactedDelete(t *testing.T) {
	for _, history := range []int64{1, 5} {
		g := watchedBucket(t, history, map[string]string{api.MetadataResume: api.ResumeStrict})
		g.apply(putOf("a"), deleteOf("a"), putOf("b"))
		g.apply(dropOf("a"))
		g.watch(from(1)).expect(0, 1, 2, 3)
		g.apply(purgeOf("a")) // It reaches the value behind the compacted marker.
		g.watch(from(1)).expect(0, 2, 3, 4)

		g.apply(write("big", "", smallLog))
		if _, refused := g.tryWatch(from(2)); refused == nil || !strings.Contains(refused.Description, "revision 2") {
			t.Errorf("a resume before a compacted delete: %v", refused)
		}
		if n := g.set.Len(); n != 2 {
			t.Errorf("%d consumers after a refusal, want 2", n)
		}
		g.watch(from(3)).expect(0, 3, 4, 5) // Outside the window, but the engine has all of it.
	}
}

func TestWatcherOutsideWindowSkips(t *testing.T) {
	g := watchedBucket(t, 1, nil)
	advisories := g.listen("$JS.EVENT.ADVISORY.CONSUMER.SKIPPED.KV_b.*")
	all, quiet, late := g.watch(api.ConsumerConfig{}), g.watch(api.ConsumerConfig{FilterSubject: "$KV.b.q"}), g.watch(api.ConsumerConfig{FilterSubject: "$KV.b.b"})
	g.apply(putOf("a"), putOf("a"), putOf("b"))
	g.flood(putOf("q"), putOf("q"))
	all.expect(1, 2, 3, 5, 7)
	if m := <-advisories; !strings.Contains(m.data, `"first_seq":1,"last_seq":7`) {
		t.Errorf("advisory: %s", m.data)
	}
	quiet.expect(0, 6, 7) // The changes of other keys do not push it out.
	late.expect(0, 3)     // It left the window, but missed nothing.
	g.apply(putOf("a"), putOf("a"))
	all.expect(1, 8, 9)
	g.watch(from(1)).expect(1, 3, 5, 6, 7, 8, 9)
	<-advisories
	if s := g.service.WatchStats(); s.Skips != 2 || s.Buckets[0].Skips != 2 || s.Bytes == 0 || s.Bytes > smallLog {
		t.Errorf("stats: %+v", s)
	}
	g.set.Stop()
	if s := g.service.WatchStats(); s.Bytes != 0 {
		t.Errorf("%d bytes remain after the bucket has stopped", s.Bytes)
	}
}

// A snapshot replaces the changes in between, so a watcher skips only if some of them are gone.
func TestSnapshotEmptiesWindow(t *testing.T) {
	leader, follower := watchedBucket(t, 1, nil), watchedBucket(t, 1, nil)
	w := follower.watch(api.ConsumerConfig{})
	install := func() {
		var snapshot bytes.Buffer
		at, err := leader.machine.WriteSnapshot(&snapshot)
		if err == nil {
			err = installSnapshot(follower.machine, &snapshot)
		}
		if err != nil {
			t.Fatal(err)
		}
		follower.index = at.Index
	}
	leader.apply(putOf("a"), putOf("b"))
	install()
	w.expect(0, 1, 2)
	leader.apply(putOf("a"), putOf("a"))
	install()
	follower.apply(putOf("c"), putOf("c"))
	w.expect(1, 4, 5, 6)
}

// A recreated watcher keeps its numbering only if its client cannot have missed or received anything unnoticed.
func TestTakeOver(t *testing.T) {
	for _, c := range []struct {
		name            string
		deliveries      uint64
		evicted, strict bool
		jumps           bool
		skips           uint64
		want            []uint64
	}{
		{name: "nothing delivered", want: []uint64{2, 3}},
		{name: "position uncertain", deliveries: 1, jumps: true, want: []uint64{2, 3}},
		{name: "outside the window", evicted: true, skips: 1, want: []uint64{3, 5}},
		{name: "outside the window, strict", evicted: true, strict: true, jumps: true, want: []uint64{3, 5}},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := watchedBucket(t, 1, map[bool]map[string]string{true: {api.MetadataResume: api.ResumeStrict}}[c.strict])
			g.apply(putOf("a"), putOf("a"), putOf("a"))
			if c.evicted {
				g.flood()
			}
			cfg := api.ConsumerConfig{Name: "w", Replicas: 1, MemoryStorage: true, InactiveThreshold: time.Hour}
			consumer.Normalize(&cfg, &g.config)
			lost := g.listen("lost")
			g.set.takeOver(g.machine, &watcherState{
				Config: cfg, Start: consumer.Start{Seq: 1}, Delivered: consumer.Mark{Consumer: c.deliveries, Stream: 1},
				Pull: &pullClient{Reply: "lost", Batch: 7},
			})
			if m := <-lost; !strings.Contains(m.header, "408") || !strings.Contains(m.header, "Messages: 7") {
				t.Errorf("the lost request ends with %q", m.header)
			}
			w := &testWatcher{g, "w", g.listen("P.w")}
			if jumped := w.info().Delivered.Consumer >= sequenceJump; jumped != c.jumps {
				t.Errorf("the consumer sequence has jumped: %v", jumped)
			}
			w.expect(c.skips, c.want...)
		})
	}
}

func TestCrossingFilters(t *testing.T) {
	g := watchedBucket(t, 1, nil)
	g.apply(putOf("eu.price"), putOf("eu.name"), putOf("us.price"), putOf("us.name"))
	w := g.watch(api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject, FilterSubjects: []string{"$KV.b.eu.*", "$KV.b.*.price"}})
	g.apply(putOf("eu.price"), putOf("eu.price"))
	w.expect(0, 1, 2, 3, 5, 6)
	if _, refused := g.tryWatch(api.ConsumerConfig{FilterSubjects: []string{"$KV.b.eu.*", "$KV.b.eu.price"}}); refused == nil {
		t.Error("a filter that is a subset of another is accepted")
	}
}

// Whatever the writes and the pace of a watcher are, revisions ascend, the pending count is exact, a key's newest
// revision arrives, and a revision is missing only if it was removed or a skip was counted.
func TestWatchersAgainstModel(t *testing.T) {
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 1))
		g := bucketWith(t, []int64{smallLog, smallLog, smallLog, 64 << 20}[seed/3]).configure(1+int64(seed%3), nil)
		type follower struct {
			*testWatcher
			prefix string
			since  uint64
			got    []uint64
		}
		var followers []*follower
		keyOf := []string{""}       // by revision
		removed := map[string]int{} // by key: the last revision that a purge covers
		for range 400 {
			var commands [][]byte
			for range 1 + random.IntN(12) {
				key := fmt.Sprint("p", random.IntN(3), ".k", random.IntN(4))
				switch n := random.IntN(40); {
				case n == 0:
					commands, removed[key] = append(commands, dropOf(key)), len(keyOf)-1
					continue
				case n == 1:
					commands, removed[key] = append(commands, purgeOf(key)), len(keyOf)-1
				case n < 6:
					commands = append(commands, deleteOf(key))
				default:
					commands = append(commands, write(key, "", random.IntN(1+int(seed%4)*200)))
				}
				keyOf = append(keyOf, key)
			}
			g.apply(commands...)
			if random.IntN(25) == 0 {
				f := &follower{prefix: []string{"", "p0.", "p1."}[random.IntN(3)], since: 1 + random.Uint64N(uint64(len(keyOf)))}
				cfg := from(f.since)
				cfg.FilterSubject = "$KV.b." + f.prefix + ">"
				f.testWatcher = g.watch(cfg)
				followers = append(followers, f)
			}
			for i, f := range followers {
				if random.IntN(2+20*(i%3)) == 0 {
					got, _ := f.fetch(1 + random.IntN(40))
					f.got = append(f.got, got...)
				}
			}
		}
		for _, f := range followers {
			got, pending := f.fetch(1) // This turn notices whether the watcher has left the window.
			for f.got = append(f.got, got...); pending > 0; f.got = append(f.got, got...) {
				before := pending
				if got, pending = f.fetch(500); before != uint64(len(got))+pending && f.info().NumSkips == 0 {
					t.Fatalf("seed %d: %d pending, then %d received and %d pending", seed, before, len(got), pending)
				}
			}
			if !slices.IsSorted(f.got) || len(slices.Compact(slices.Clone(f.got))) != len(f.got) {
				t.Fatalf("seed %d: revisions do not ascend: %v", seed, f.got)
			}
			skipped, newer := f.info().NumSkips > 0, map[string]bool{}
			if skipped && seed/3 == 3 {
				t.Fatalf("seed %d: a skip although the window has everything", seed)
			}
			for seq := len(keyOf) - 1; seq >= int(f.since); seq-- {
				key := keyOf[seq]
				_, received := slices.BinarySearch(f.got, uint64(seq))
				wanted := strings.HasPrefix(key, f.prefix)
				if received && !wanted || wanted && !received && seq > removed[key] && !(skipped && newer[key]) {
					t.Fatalf("seed %d: revision %d of %s: received %v, filter %q, skipped %v", seed, seq, key, received, f.prefix, skipped)
				}
				newer[key] = true
			}
		}
	}
}
