package consumer

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// refiltered is a replicated push consumer whose filter a test changes.
type refiltered struct {
	s   *testStream
	reg Registry
	cfg api.ConsumerConfig
	c   *Consumer
	now int64
}

// newRefiltered returns a consumer that has delivered k.secret (1, twice), k.cart (2) and k.secret (3).
func newRefiltered(t *testing.T, policy api.AckPolicy) *refiltered {
	f := &refiltered{s: newTestStream(t, 0), now: 1}
	f.cfg = api.ConsumerConfig{Name: "c", Durable: "c", DeliverSubject: "d", AckPolicy: policy, AckWait: time.Second, MaxAckPending: 3}
	f.s.create(&f.reg, f.cfg)
	f.failOver()
	f.put("k.secret", "k.cart", "k.secret")
	f.wantRun(0, 1, 2, 3)
	f.ack(Ack{Kind: Naked, Seq: 1})
	f.wantRun(0, 1)
	return f
}

func (f *refiltered) change(fn func()) {
	f.s.begin()
	fn()
	f.s.commit(map[observer][]string{consumerObserver{f.c}: f.c.Filters()})
}

func (f *refiltered) put(subjects ...string) {
	f.change(func() {
		for _, subject := range subjects {
			f.s.put(subject, "v")
		}
	})
}

// commit applies the journal, and returns the sequences that the stream may remove.
func (f *refiltered) commit() []uint64 {
	return f.s.apply(&f.reg, EncodeState("c", 77, f.c.TakeJournal()))
}

// failOver replaces the consumer with one that starts from the stored records.
func (f *refiltered) failOver() {
	if err := f.reg.Load(f.s.engine); err != nil {
		f.s.t.Fatal(err)
	}
	e, _ := f.reg.Get("c")
	f.c = New(f.s.engine, Spec{Stream: "S", Name: "c", Config: e.Config, Start: e.Start}, f.reg.Acks(e), f.now)
}

// store changes the filter in the registry only.
func (f *refiltered) store(filter string) api.ConsumerConfig {
	f.commit()
	f.cfg.FilterSubject = filter
	return f.s.create(&f.reg, f.cfg).Config
}

func (f *refiltered) update(filter string) { f.c.Update(f.s.engine, f.store(filter)) }
func (f *refiltered) ack(a Ack)            { f.c.Acknowledge(a, &Turn{Now: f.now}) }

func (f *refiltered) run(after time.Duration, msgs int) []Out {
	f.now += int64(after)
	turn := Turn{Reader: f.s.engine, Now: f.now, MsgsMax: msgs, BytesMax: 1 << 20, Interest: func(string, string) bool { return true }}
	f.c.Run(&turn)
	return slices.DeleteFunc(turn.Out, func(o Out) bool { return o.Advisory != nil })
}

func (f *refiltered) wantRun(after time.Duration, want ...uint64) {
	f.s.t.Helper()
	var got []uint64
	for _, o := range f.run(after, 100) {
		sent, _ := ParseSent(o.Reply)
		got = append(got, sent.StreamSeq)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		f.s.t.Fatalf("delivered %v, want %v", got, want)
	}
}

func (f *refiltered) wantInfo(want string) {
	f.s.t.Helper()
	i := f.c.Info(f.now)
	if got := fmt.Sprintf("unacked=%d redelivered=%d floor=%d", i.NumAckPending, i.NumRedelivered, i.AckFloor.Stream); got != want {
		f.s.t.Fatalf("got %s, want %s", got, want)
	}
}

func TestExcludedMessagesAreNotRedelivered(t *testing.T) {
	for name, narrow := range map[string]func(*refiltered){
		"update":          func(f *refiltered) { f.update("k.cart") },
		"deliver subject": func(f *refiltered) { f.cfg.DeliverSubject = "other"; f.update("k.cart") },
		"nak before":      func(f *refiltered) { f.ack(Ack{Kind: Naked, Seq: 3, Delay: time.Second}); f.update("k.cart") },
		"nak after":       func(f *refiltered) { f.update("k.cart"); f.ack(Ack{Kind: Naked, Seq: 3}) },
		"second update":   func(f *refiltered) { f.update("k.cart"); f.cfg.DeliverSubject = "other"; f.update("k.cart") },
		"failover":        func(f *refiltered) { f.update("k.cart"); f.commit(); f.failOver() },
		"stored state":    func(f *refiltered) { f.store("k.cart"); f.failOver() }, // as from an older version or a backup
	} {
		t.Run(name, func(t *testing.T) {
			f := newRefiltered(t, api.AckExplicit)
			narrow(f)
			f.wantRun(2*time.Second, 2)
			f.wantInfo("unacked=1 redelivered=1 floor=1")
			f.put("k.cart", "k.cart")
			f.wantRun(0, 4, 5) // Withheld messages do not count against max_ack_pending.
			for _, seq := range []uint64{2, 4, 5} {
				f.ack(Ack{Kind: Acked, Seq: seq})
			}
			f.wantInfo("unacked=0 redelivered=0 floor=5")
			if acked := f.commit(); !slices.Equal(acked, []uint64{2, 4, 5}) {
				t.Fatalf("the stream may remove %v", acked)
			}
			f.update("")
			f.wantInfo("unacked=2 redelivered=1 floor=0")
			f.wantRun(2*time.Second, 1, 3)
		})
	}
}

func TestWithheldMessagesCanBeSettled(t *testing.T) {
	for name, c := range map[string]struct {
		policy api.AckPolicy
		settle func(*refiltered)
		acked  []uint64
	}{
		"ack and term": {api.AckExplicit, func(f *refiltered) { f.ack(Ack{Kind: Acked, Seq: 1}); f.ack(Ack{Kind: Finished, Seq: 3}) }, []uint64{1, 3}},
		"ack all":      {api.AckAll, func(f *refiltered) { f.ack(Ack{Kind: Acked, Seq: 3}) }, []uint64{1, 2, 3}},
		"reset":        {api.AckExplicit, func(f *refiltered) { f.c.Reset(f.s.engine, 1); f.wantRun(0) }, nil},
		"removed":      {api.AckExplicit, func(f *refiltered) { f.change(func() { f.s.purge("k.>") }); f.wantRun(time.Hour) }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newRefiltered(t, c.policy)
			if c.policy == api.AckExplicit {
				f.ack(Ack{Kind: Acked, Seq: 2})
			}
			f.update("k.none")
			c.settle(f)
			if acked := f.commit(); !slices.Equal(acked, c.acked) {
				t.Fatalf("the stream may remove %v, want %v", acked, c.acked)
			}
			if local, stored := f.c.Tracked(), f.reg.Tracked(); local != 0 || stored != 0 {
				t.Fatalf("the consumer tracks %d messages and the registry %d", local, stored)
			}
		})
	}
}

// TestDeliveriesMatchCurrentFilter mixes updates with all other operations. Odd seeds use a watcher with a frozen view.
func TestDeliveriesMatchCurrentFilter(t *testing.T) {
	for seed := range int64(200) {
		rng := rand.New(rand.NewSource(seed))
		f := newRefiltered(t, []api.AckPolicy{api.AckExplicit, api.AckAll}[rng.Intn(2)])
		put := func() { f.put(fmt.Sprintf("k.%d.%d", rng.Intn(3), rng.Intn(20))) }
		for range 100 {
			put()
		}
		watcher := seed%2 == 1
		if watcher {
			cfg := api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject, DeliverSubject: "d", AckPolicy: api.AckNone}
			view := f.s.engine.Freeze()
			f.c = New(f.s.engine, Spec{Stream: "S", Name: "w", Config: cfg, Start: StartOf(f.s.engine, &cfg), First: view}, nil, f.now)
		}
		for range 200 {
			seq := 1 + uint64(rng.Intn(int(f.c.acks.Delivered().Stream)+1))
			filter := []string{"", "k.0.*", "k.1.*", "k.*.1", "k.cart"}[rng.Intn(5)]
			switch n := rng.Intn(20); {
			case n < 2 && watcher:
				cfg := *f.c.Config()
				cfg.FilterSubject = filter
				f.c.Update(f.s.engine, cfg)
			case n < 2:
				f.update(filter)
			case n == 2 && !watcher:
				f.commit()
				f.failOver()
			case n == 3:
				f.c.Reset(f.s.engine, seq)
			case n == 4:
				f.change(func() { f.s.remove(seq) })
			case n < 7:
				put()
			default:
				f.ack(Ack{Kind: Acked + AckKind(rng.Intn(4)), Seq: seq, Delay: time.Duration(rng.Intn(2)) * time.Second})
			}
			for _, o := range f.run(time.Duration(rng.Intn(800))*time.Millisecond, rng.Intn(10)) {
				if !matchesAny(f.c.Filters(), o.Subject) {
					t.Fatalf("seed %d: delivered %s with filters %q", seed, o.Subject, f.c.Filters())
				}
			}
			if !watcher {
				f.commit()
				if int64(f.c.Tracked()) != f.reg.Tracked() {
					t.Fatalf("seed %d: the consumer tracks %d messages and the registry %d", seed, f.c.Tracked(), f.reg.Tracked())
				}
			}
		}
	}
}
