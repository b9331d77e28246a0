package cleatkv_test

import (
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

func TestEveryReadIsChecked(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	for name, end := range map[string]func(*cleatkv.Tx) error{
		"write": putting("out"), "read-only": putting(), "error": func(*cleatkv.Tx) error { return io.EOF },
	} {
		keys := []string{name + ".present", name + ".deleted", name + ".new"}
		r.put(keys[0], "1")
		check(r.kv.Delete(r.ctx, keys[1]))
		runs := 0
		err := r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
			for _, key := range keys {
				if _, err := tx.Get(key); err != nil {
					r.is(err, cleatkv.ErrNotFound)
				}
			}
			if runs++; runs <= len(keys) {
				r.put(keys[runs-1], "changed")
			}
			return end(tx)
		})
		if runs != len(keys)+1 || err != map[string]error{"error": io.EOF}[name] {
			t.Errorf("%s: %d runs ended with %v", name, runs, err)
		}
	}
}

func TestTxSeesItsWritesAndKeepsItsErrors(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{LimitMarkerTTL: time.Second})
	r.put("text", "abc")
	r.put("max", fmt.Sprint(int64(math.MaxInt64)))
	for _, mistake := range []func(*cleatkv.Tx){
		func(tx *cleatkv.Tx) { _, _ = tx.Add("text", 1) },
		func(tx *cleatkv.Tx) { _, _ = tx.Add("max", 1) },
		func(tx *cleatkv.Tx) { _, _ = tx.Get("a.*") },
		func(tx *cleatkv.Tx) { tx.Delete("a b") },
		func(tx *cleatkv.Tx) { tx.Put("a", nil, cleatkv.TTL(5)) },
		func(tx *cleatkv.Tx) { tx.Put("a", make([]byte, 2<<20)) },
	} {
		r.is(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error { mistake(tx); return putting("out")(tx) }), nil)
	}
	r.is(r.b.Update(r.ctx, func(*cleatkv.Tx) error { return cleatkv.ErrConflict }), cleatkv.ErrConflict)
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		tx.Delete("text")
		must(tx.Add("text", 2))
		must(tx.Add("text", 3))
		return errorOf(tx.Add("max", -1, cleatkv.TTL(time.Second)))
	}))
	if r.get("text") != "5" || r.get("out") != "" {
		t.Errorf("text is %q and out is %q", r.get("text"), r.get("out"))
	}
	r.until("the counter expires", func() bool { return r.get("max") == "" })
}

// The last key of each transfer is outside the view's filter, so the view never sees a commit header.
func TestTransfersBalance(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	const writers, transfers, accounts = 4, 40, 12
	view := must(r.b.View(r.ctx, "account.*"))
	defer view.Close()
	var group sync.WaitGroup
	for seed := range uint64(writers) {
		group.Go(func() {
			random := rand.New(rand.NewPCG(seed, 0))
			for range transfers {
				from, to, amount := random.IntN(accounts), random.IntN(accounts), 1+random.Int64N(99)
				check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
					must(tx.Add(fmt.Sprint("account.", from), -amount))
					must(tx.Add(fmt.Sprint("account.", to), amount))
					return errorOf(tx.Add(fmt.Sprint("count.", seed%2), 1))
				}))
			}
		})
	}
	go func() { group.Wait(); check(r.js.Conn().Publish("$KV.B.account.end", []byte("0"))) }()
	for s := range view.Updates(r.ctx) {
		sum := 0
		for e := range s.All() {
			sum += must(strconv.Atoi(string(e.Value)))
		}
		if sum != 0 {
			t.Errorf("the view shows a sum of %d", sum)
		}
		if _, end := s.Get("account.end"); end {
			break
		}
	}
	if got := r.get("count.0"); got != fmt.Sprint(writers/2*transfers) {
		t.Errorf("%s transfers were counted", got)
	}
}

func TestUnknownOutcomeIsNotRetried(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{History: 10})
	b := must(cleatkv.Open(r.ctx, must(jetstream.New(r.nc, jetstream.WithDefaultTimeout(time.Second))), "B"))
	r.link.deaf.Lock()
	err := b.Update(r.ctx, putting("k"))
	r.link.deaf.Unlock()
	r.is(err, cleatkv.ErrUnknownOutcome)
	if n := r.nc.Stats().Reconnects; n != 0 {
		t.Errorf("%d reconnects", n)
	}

	r.disconnect()
	r.is(r.b.Update(r.briefly(), putting("k")), cleatkv.ErrUnavailable)
	r.link.down.Store(false)
	check(r.b.Update(r.ctx, putting("later")))
	if n := len(must(r.kv.History(r.ctx, "k"))); n != 1 {
		t.Errorf("the key was written %d times", n)
	}
}

func TestUpdateInADomainAndOnAMirror(t *testing.T) {
	r := newRig(t, "jetstream { domain: hub }", jetstream.KeyValueConfig{})
	must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "M", Mirror: &jetstream.StreamSource{Name: "B"}}))
	mirror := must(cleatkv.Open(r.ctx, must(jetstream.NewWithDomain(r.nc, "hub")), "M"))
	view := must(mirror.View(r.ctx, "k.*"))
	defer view.Close()
	lock := must(r.b.Lock(r.ctx, "lock"))
	check(mirror.Update(r.ctx, putting("k.a", "k.b"), lock.Fence()))
	check(lock.Unlock())
	r.until("the mirror has both keys", func() bool { return view.Snapshot().Len() == 2 })
	r.is(errorOf(mirror.Lock(r.ctx, "lock")), nil)
	r.is(errorOf(mirror.Register(r.ctx, "member", nil)), nil)
}

func TestLostRequestDoesNotWaitForItsTimeout(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	r.link.sever.Store(true)
	err := r.b.Update(r.ctx, putting("k"))
	if r.is(err, cleatkv.ErrUnknownOutcome); !errors.Is(err, nats.ErrDisconnected) {
		t.Error(err)
	}
}

// A competitor commits whenever the function waits for a read, as one with a faster connection does.
func TestSlowReaderDoesNotStarve(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	runs := 0
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		if runs++; runs > 10 {
			t.Fatal("the transaction starves")
		}
		sent := r.nc.Stats().OutMsgs
		for i := range 40 {
			must(tx.Add(fmt.Sprint("n", i), 1))
		}
		if r.nc.Stats().OutMsgs != sent {
			r.put("n0", "100")
		}
		return nil
	}))
	if r.get("n0") != "101" || r.get("n39") != "1" {
		t.Errorf("the counters are %s and %s", r.get("n0"), r.get("n39"))
	}
}
