package delivery

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// ordered is the client of an ordered push watcher.
type ordered struct {
	g     *group
	cfg   api.ConsumerConfig
	info  *api.ConsumerInfo
	sub   *broker.Sub
	inbox chan sent
}

// subscribe starts a watcher for a process, whose inboxes share their first characters as those of the real clients do.
func (g *group) subscribe(process int, cfg api.ConsumerConfig) *ordered {
	g.t.Helper()
	cfg.Name, cfg.DeliverSubject = fmt.Sprint("w", rand.Uint64()), fmt.Sprintf("_INBOX.%012d%010d", process, rand.Uint32())
	cfg.AckPolicy, cfg.MaxDeliver, cfg.FlowControl, cfg.IdleHeartbeat, cfg.FilterSubject = api.AckNone, 1, true, time.Hour, "$KV.b.>"
	cfg.InactiveThreshold = time.Hour
	consumer.Normalize(&cfg, &g.config)
	o := &ordered{g: g, cfg: cfg}
	g.set.CreateLocal(g.machine, &api.ConsumerCreateRequest{Config: cfg}, 0, func(info *api.ConsumerInfo, err *api.Error) {
		o.info = info
		if err != nil {
			g.t.Fatal(err)
		}
	})
	return o
}

func (o *ordered) listen() {
	inbox := make(chan sent, 1<<12)
	o.inbox = inbox
	o.sub = o.g.account.Subscribe(o.cfg.DeliverSubject, "", func(m *broker.Msg) { inbox <- sent{reply: m.Reply} })
}

// next returns the revision and the consumer sequence of the next delivery. It answers no flow control request.
func (o *ordered) next() (revision, number uint64) {
	o.g.t.Helper()
	if o.sub == nil {
		o.listen()
	}
	for {
		select {
		case m := <-o.inbox:
			if tokens := strings.Split(m.reply, "."); len(tokens) == 9 {
				revision, _ = strconv.ParseUint(tokens[5], 10, 64)
				number, _ = strconv.ParseUint(tokens[6], 10, 64)
				return revision, number
			}
		case <-time.After(30 * time.Second):
			o.g.t.Fatal("no delivery")
		}
	}
}

func (o *ordered) read(n int) (revisions []uint64) {
	o.g.t.Helper()
	for range n {
		revision, _ := o.next()
		revisions = append(revisions, revision)
	}
	return revisions
}

// expect checks that exactly these revisions are announced and delivered.
func (o *ordered) expect(want ...uint64) {
	o.g.t.Helper()
	if got := o.read(int(o.info.NumPending)); !slices.Equal(got, want) {
		o.g.t.Errorf("received %v, want %v", got, want)
	}
}

// lose ends the consumer as the loss of its server does, and returns its state when its client had these revisions.
func (o *ordered) lose(received []uint64) *watcherState {
	c := o.g.set.Get(o.cfg.Name)
	w := &stateOf(c)[0]
	o.g.set.remove(c, consumer.EndShutdown)
	if o.sub != nil {
		o.sub.Close()
	}
	o.sub, w.Receipt, w.Delivered = nil, consumer.Receipt{}, consumer.Mark{Stream: w.Start.Seq - 1}
	if n := len(received); n > 0 {
		w.Delivered = consumer.Mark{Consumer: uint64(n), Stream: received[n-1]}
	}
	if v := w.openView(o.g.Name()); v != nil {
		o.g.service.openViews.add(o.g.Account(), v)
	}
	return w
}

var (
	listing = api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject, HeadersOnly: true}
	values  = api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject}
)

func resumeOf(cfg api.ConsumerConfig, seen uint64) api.ConsumerConfig {
	cfg.DeliverPolicy, cfg.OptStartSeq = api.DeliverByStartSequence, seen+1
	return cfg
}

// However often a watch is interrupted, and whatever is written meanwhile, it delivers its view and then every change.
func TestInterruptedViewIsContinued(t *testing.T) {
	for seed := range uint64(30) {
		random, history, retains := rand.New(rand.NewPCG(seed, 82)), 1+2*int64(seed%2), seed%3 > 0
		g := watchedBucket(t, history, nil)
		if retains {
			g = retainingBucket(t, history, api.MetadataResume, "")
		}
		newest, last := map[int]uint64{}, uint64(0)
		change := func(n int) (revisions []uint64) {
			for range n {
				key := random.IntN(25)
				g.apply([][]byte{putOf(fmt.Sprint(key)), deleteOf(fmt.Sprint(key))}[random.IntN(5)/4])
				last++
				newest[key], revisions = last, append(revisions, last)
			}
			return revisions
		}
		change(60)
		want, cfg := slices.Sorted(maps.Values(newest)), []api.ConsumerConfig{listing, values}[random.IntN(2)]
		o := g.subscribe(1, cfg)
		var got, current []uint64 // current is the part from the current consumer.
		for range 3 {
			more := o.read(random.IntN(min(12, len(want)-len(got)) + 1))
			got, current = append(got, more...), append(current, more...)
			state := o.lose(current)
			want = append(want, change(random.IntN(8))...)
			if retains && random.IntN(2) == 0 {
				g.reinstall()
			}
			if random.IntN(2) == 0 {
				g.set.takeOver(g.machine, state)
				continue
			}
			o, current = g.subscribe(1, resumeOf(cfg, slices.Max(append(got, 0)))), nil
		}
		if pending := g.set.Get(o.cfg.Name).Info().NumPending; pending != uint64(len(want)-len(got)) {
			t.Fatalf("seed %d: %d are pending after %v, want %v", seed, pending, got, want)
		}
		if got = append(got, o.read(len(want)-len(got))...); !slices.Equal(got, want) {
			t.Fatalf("seed %d: received %v, want %v", seed, got, want)
		}
	}
}

func TestOtherResumesKeepTheirChanges(t *testing.T) {
	for name, c := range map[string]struct {
		before func(*group)
		want   []uint64
	}{
		"interrupted listing": {func(g *group) { g.subscribe(1, listing).lose(nil) }, []uint64{3, 4}},
		"expired listing":     {func(g *group) { g.set.expire(g.set.Get(g.subscribe(1, listing).cfg.Name)) }, []uint64{3, 4}},
		"no listing":          {func(*group) {}, []uint64{2, 3, 4}},
		"another process":     {func(g *group) { g.subscribe(2, listing).lose(nil) }, []uint64{2, 3, 4}},
		"a watch with values": {func(g *group) { g.subscribe(1, values).lose(nil) }, []uint64{2, 3, 4}},
		"running listing":     {func(g *group) { g.subscribe(1, listing).read(3) }, []uint64{2, 3, 4}},
		"interrupted listing that is subscribed again": {func(g *group) {
			o := g.subscribe(1, listing)
			o.lose(nil)
			client := g.account.Broker().NewClient(1, nil, 1<<20) // Nothing is sent to it.
			client.Bind(g.account, broker.Identity{}, broker.Traits{})
			if err := client.Subscribe(o.cfg.DeliverSubject, "", "1"); err != nil {
				g.t.Fatal(err)
			}
		}, []uint64{2, 3, 4}},
		"finished listing": {func(g *group) {
			o := g.subscribe(1, listing)
			o.read(3)
			o.sub.Close()
			g.set.remove(g.set.Get(o.cfg.Name), consumer.EndDeleted)
		}, []uint64{2, 3, 4}},
		"listing whose old consumer ends after the resume": {func(g *group) {
			old := g.subscribe(1, listing)
			g.set.Get(old.cfg.Name).endView(true)
			g.subscribe(1, resumeOf(listing, 1)).read(2)
			g.set.remove(g.set.Get(old.cfg.Name), consumer.EndDeleted)
		}, []uint64{2, 3, 4}},
		"listing that has resumed": {func(g *group) {
			g.subscribe(1, listing).lose(nil)
			g.subscribe(1, resumeOf(listing, 1)).read(2)
		}, []uint64{2, 3, 4}},
	} {
		t.Run(name, func(t *testing.T) {
			g := retainingBucket(t, 1)
			g.apply(putOf("a"), putOf("b"), putOf("b"), putOf("c"))
			c.before(g)
			g.subscribe(1, resumeOf(listing, 1)).expect(c.want...)
		})
	}
}

func TestWatchBesideListingKeepsItsChanges(t *testing.T) {
	g := retainingBucket(t, 1)
	g.apply(putOf("a"))
	watch := g.subscribe(1, listing)
	g.apply(putOf("b"), putOf("b"), putOf("b"), putOf("c"))
	watch.lose(nil)
	g.subscribe(1, listing).lose(nil)
	g.subscribe(1, resumeOf(listing, 2)).expect(3, 4, 5)
	g.subscribe(1, resumeOf(listing, 1)).expect(4, 5)
}

func TestLostValueOfViewIsASkip(t *testing.T) {
	g := watchedBucket(t, 1, nil)
	g.apply(putOf("a"), putOf("b"), putOf("c"))
	g.reinstall()
	g.subscribe(1, listing).lose(nil)
	g.apply(putOf("b"))
	o := g.subscribe(1, resumeOf(listing, 1))
	o.expect(3, 4)
	if o.info.NumSkips != 1 {
		t.Errorf("%d skips", o.info.NumSkips)
	}
}

func TestMissedDeletesAreReported(t *testing.T) {
	g := watchedBucket(t, 1, nil)
	g.apply(stream.EncodeTrackVanished())
	asking := func(cfg api.ConsumerConfig, view uint64) api.ConsumerConfig {
		cfg.Metadata = map[string]string{api.MetadataView: fmt.Sprintf(`{"revision":%d}`, view)}
		return cfg
	}
	check := func(cfg api.ConsumerConfig, want api.WatchStart) {
		t.Helper()
		var got api.WatchStart
		if err := json.Unmarshal([]byte(g.subscribe(1, cfg).info.Config.Metadata[api.MetadataWatchStart]), &got); err != nil || got != want {
			t.Errorf("got %+v, want %+v: %v", got, want, err)
		}
	}
	g.apply(putOf("a"), putOf("b"), deleteOf("early"), dropOf("early"))
	check(asking(values, 0), api.WatchStart{View: api.View{Revision: 3}})
	lagging := g.subscribe(1, asking(values, 0))
	g.flood()
	check(asking(resumeOf(values, 1), 3), api.WatchStart{View: api.View{Revision: 3}})
	check(asking(resumeOf(values, 3), 0), api.WatchStart{}) // It has missed only an overwritten value.
	check(asking(resumeOf(values, 2), 0), api.WatchStart{MissedDeletes: true})

	g.apply(deleteOf("a"), dropOf("a"))
	g.flood()
	check(asking(resumeOf(values, 3), 0), api.WatchStart{MissedDeletes: true})
	lagging.read(2)
	if revision, number := lagging.next(); number == 3 {
		t.Errorf("a watcher that has skipped a delete continues at revision %d without a break", revision)
	}
}

func TestResumeOmitsEvictedKeys(t *testing.T) {
	for resume, want := range map[string][]uint64{"": {3, 4, 5, 6, 7}, api.ResumeStrict: {1, 2, 3, 4, 5, 6, 7}} {
		g := retainingBucket(t, 1, api.MetadataResume, resume)
		g.config.Discard, g.config.MaxMsgs = api.DiscardOld, 2
		g.apply(stream.EncodeConfigure(&stream.Configure{Config: g.config, Revision: 4, Created: 1, Retains: true, Links: true}))
		connected := g.watch(from(1))
		for _, command := range [][]byte{putOf("evicted"), putOf("evicted"), putOf("deleted"), deleteOf("deleted"), putOf("a"), putOf("a"), putOf("b")} {
			g.apply(command)
		}
		connected.expect(0, 1, 2, 3, 4, 5, 6, 7)
		g.watch(from(1)).expect(0, want...)
		g.reinstall()
		g.watch(from(1)).expect(0, want...)
	}
}
