package delivery

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func filtered(cfg api.ConsumerConfig, filter string) api.ConsumerConfig {
	cfg.FilterSubject = "$KV.b." + filter
	return cfg
}

// fill applies the commands for the numbers below n, and returns the last revision.
func (g *group) fill(n int, command func(int) []byte) uint64 {
	var commands [][]byte
	for i := range n {
		if commands = append(commands, command(i)); len(commands) == 500 || i == n-1 {
			g.apply(commands...)
			commands = nil
		}
	}
	return g.machine.State().LastSeq
}

func (g *group) stepwise() *group {
	retains := g.config.Retain() > 0
	g.apply(stream.EncodeConfigure(&stream.Configure{
		Config: g.config, Revision: g.machine.ConfigRevision() + 1, Created: 1, Retains: retains, Links: retains, Stepwise: true,
	}))
	return g
}

// The bucket exceeds stream.LockedVisitsMax in markers and in retained revisions, so a build with invariants fails any
// of these requests that searches under the stream's lock.
func TestAgedBucketIsSearchedOutsideTheLock(t *testing.T) {
	const many = stream.LockedVisitsMax + 1000
	g := retainingBucket(t, 1)
	quiet := g.fill(2000, func(i int) []byte { return putOf(fmt.Sprint("cfg.", i)) })
	lagging := g.watch(filtered(from(quiet+1), "*.x"))
	g.apply(putOf("flag.x"), putOf("flag.x"))
	g.fill(many, func(i int) []byte { return putOf(fmt.Sprint("gone.", i)) })
	last := g.fill(many, func(i int) []byte { return deleteOf(fmt.Sprint("gone.", i)) })
	g.put("late.x")
	g.reinstall()

	lagging.expect(0, quiet+1, quiet+2, last+1)
	g.watch(filtered(from(quiet+1), "cfg.>")).expect(0)
	g.watch(filtered(from(1), "flag.x")).expect(0, quiet+1, quiet+2)
	g.watch(filtered(from(1), "*.x")).expect(0, quiet+1, quiet+2, last+1)
	g.watch(filtered(api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject}, "*.x")).expect(0, quiet+2, last+1)
	if n := g.watch(from(1)).info().NumPending; n != last+1 {
		t.Errorf("%d changes are pending, want %d", n, last+1)
	}

	w := g.watch(filtered(api.ConsumerConfig{}, "gone.>"))
	c := g.set.Get(w.name)
	cfg := filtered(c.Config(), "*.x")
	c.update(&cfg)
	w.expect(0, quiet+2, last+1)
	if _, refused := c.Reset(1); refused != nil {
		t.Fatal(refused)
	}
	w.expect(0, quiet+2, last+1)
}

// Writes are applied while a watcher is created and while it is detached. It must end up like a twin that was notified
// of each.
func TestDetachedWatcherMatchesAttachedOne(t *testing.T) {
	for seed := range uint64(40) {
		random := rand.New(rand.NewPCG(seed, 54))
		g := bucket(t).configure(1+int64(seed%3), nil)
		churn := func(n int) {
			g.fill(n, func(int) []byte {
				commands := []func(string) []byte{putOf, putOf, putOf, putOf, deleteOf, purgeOf, dropOf}
				return commands[random.IntN(len(commands))](fmt.Sprint("p", random.IntN(2), ".", random.IntN(8)))
			})
			if random.IntN(8) == 0 {
				g.reinstall()
			}
		}
		churn([]int{50, 1500}[seed/2%2])
		twin := g.watch(filtered([]api.ConsumerConfig{from(1), {DeliverPolicy: api.DeliverLastPerSubject}}[seed%2], "p0.>"))
		cfg, log := g.set.Get(twin.name).Config(), g.set.changeLog(g.machine)
		cfg.Name = "detached"
		c, _ := g.set.beginLocal(g.machine, time.Now().UnixNano(), func(r storage.Reader) consumer.Spec {
			churn(30)
			spec, _ := g.set.planStart(r, log, &cfg)
			spec.First = r.(*stream.FrozenView).Keep()
			return spec
		}, &cfg)
		w := &testWatcher{g, cfg.Name, g.listen("P." + cfg.Name)}
		for round := range 4 {
			got, pending := w.fetch(10)
			if want, wantPending := twin.fetch(10); !slices.Equal(got, want) || pending != wantPending {
				t.Fatalf("seed %d: received %v with %d pending, want %v with %d", seed, got, pending, want, wantPending)
			}
			n := 30
			if seed == 0 && round == 1 {
				n = 2 * replayLockedMax
			}
			if err := c.frozen(false, nil, func(*stream.FrozenView) { churn(n) }); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// Scanning the window and following the keys find the same changes, at every density.
func TestResumeFindsRareAndFrequentChanges(t *testing.T) {
	for seed := range uint64(2) {
		random, g := rand.New(rand.NewPCG(seed, 48)), retainingBucket(t, 1+int64(seed))
		want := map[int][]uint64{}
		last := g.fill(8000, func(i int) []byte {
			class := int(random.ExpFloat64() * 0.8)
			want[class] = append(want[class], uint64(i+1))
			return putOf(fmt.Sprint("c", class, ".", random.IntN(5)))
		})
		for key := range 5 {
			g.apply(deleteOf(fmt.Sprint("c3.", key)), dropOf(fmt.Sprint("c3.", key)))
			want[3] = append(want[3], last+1+uint64(key))
		}
		g.reinstall()
		for class := range 9 {
			since := 1 + random.Uint64N(last/2)
			skipped, _ := slices.BinarySearch(want[class], since)
			w, rest := g.watch(filtered(from(since), fmt.Sprint("c", class, ".*"))), want[class][skipped:]
			for ; len(rest) > 900; rest = rest[900:] {
				if got, _ := w.fetch(900); !slices.Equal(got, rest[:900]) {
					t.Fatalf("seed %d, class %d: received %v, want %v", seed, class, got, rest[:900])
				}
			}
			w.expect(0, rest...)
		}
	}
}

func TestStrictResumeDependsOnTheWatchedKeys(t *testing.T) {
	for _, c := range []struct {
		name          string
		before, after [][]byte // the restart
		refused       bool
		want          []uint64
	}{
		{name: "unchanged"},
		{name: "changed after the restart", after: [][]byte{putOf("web.a"), putOf("web.a"), putOf("web.b")}, want: []uint64{4, 5, 6}},
		{name: "another key compacted", before: [][]byte{deleteOf("other"), dropOf("other")}},
		{name: "overwritten", before: [][]byte{putOf("web.a"), putOf("web.a")}, refused: true},
		{name: "overwritten after the restart", before: [][]byte{putOf("web.a")}, after: [][]byte{putOf("web.a")}, refused: true},
		{name: "compacted", before: [][]byte{deleteOf("web.a"), dropOf("web.a")}, refused: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := watchedBucket(t, 1, map[string]string{api.MetadataResume: api.ResumeStrict}).stepwise()
			g.apply(putOf("web.a"), putOf("other"), putOf("other"))
			g.apply(c.before...)
			g.reinstall()
			g.apply(c.after...)
			if w, refused := g.tryWatch(filtered(from(2), "web.>")); c.refused != (refused != nil) {
				t.Errorf("refused: %v", refused)
			} else if !c.refused {
				w.expect(0, c.want...)
			}
		})
	}
}

// A strict resume that is accepted delivers every matching revision.
func TestAcceptedStrictResumeMissesNothing(t *testing.T) {
	outcomes := map[bool]int{}
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 51))
		g := watchedBucket(t, 1+int64(seed%3), map[string]string{api.MetadataResume: api.ResumeStrict}).stepwise()
		written := map[int][]uint64{}
		for seq := uint64(1); seq <= 40; seq++ {
			prefix := int(random.ExpFloat64() * 1.5)
			key := fmt.Sprint("p", prefix, ".", random.IntN(2))
			written[prefix] = append(written[prefix], seq)
			if random.IntN(10) == 0 {
				g.apply(deleteOf(key), dropOf(key))
			} else {
				g.put(key)
			}
			if random.IntN(8) == 0 {
				g.reinstall()
			}
			prefix, since := random.IntN(5), 1+random.Uint64N(seq)
			w, refused := g.tryWatch(filtered(from(since), fmt.Sprint("p", prefix, ".*")))
			skipped, _ := slices.BinarySearch(written[prefix], since)
			outcomes[refused == nil]++
			if refused == nil {
				w.expect(0, written[prefix][skipped:]...)
			} else if skipped == len(written[prefix]) {
				t.Errorf("seed %d: refused although no watched key has changed: %v", seed, refused)
			}
		}
	}
	if len(outcomes) != 2 {
		t.Errorf("accepted: %v", outcomes)
	}
}

func TestWatcherSkipsExpiryBacklog(t *testing.T) {
	g := watchedBucket(t, 1, nil)
	g.fill(300, func(i int) []byte {
		if i%100 == 50 {
			return putOf(fmt.Sprint(i))
		}
		return write(fmt.Sprint(i), "Nats-TTL: 1s", 1)
	})
	g.skew = time.Minute
	g.apply(stream.EncodeExpireSome(10))
	newest := api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject}
	all, expired, live := g.watch(filtered(newest, ">")), g.watch(filtered(newest, "299")), g.watch(filtered(newest, "50"))
	g.apply(stream.EncodeExpireSome(100), putOf("new"))
	all.expect(0, 51, 151, 251, 301)
	expired.expect(0)
	live.expect(0, 51)
}
