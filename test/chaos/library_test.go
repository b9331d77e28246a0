//go:build linux

package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// openFrom opens a bucket on a connection that starts at one server and learns of the others.
func openFrom(t *testing.T, s *process.Server, bucket string) *cleatkv.Bucket {
	nc, err := nats.Connect(s.URL(), cleatkv.Failover())
	must(t, err)
	t.Cleanup(func() {
		if nc.Close(); nc.Stats().Reconnects > 1 {
			t.Logf("a client reconnected %d times", nc.Stats().Reconnects)
		}
	})
	js, err := jetstream.New(nc)
	must(t, err)
	b, err := cleatkv.Open(t.Context(), js, bucket)
	must(t, err)
	return b
}

// teller is a client of TestTransfers.
type teller struct {
	bucket             *cleatkv.Bucket
	view               *cleatkv.View
	counter            string // the key that counts its transfers
	confirmed, unknown atomic.Int64
}

func (c *teller) transfer(ctx context.Context, t *testing.T) {
	const accounts = 10
	for loop.Sleep(ctx, 20*time.Millisecond) {
		from, to, amount := rand.N(accounts), rand.N(accounts), 1+rand.Int64N(99)
		err := c.bucket.Update(ctx, func(tx *cleatkv.Tx) error {
			_, debit := tx.Add(fmt.Sprint("account.", from), -amount)
			_, credit := tx.Add(fmt.Sprint("account.", to), amount)
			_, count := tx.Add(c.counter, 1)
			return cmp.Or(debit, credit, count)
		})
		switch {
		case err == nil:
			c.confirmed.Add(1)
		case errors.Is(err, cleatkv.ErrUnknownOutcome):
			c.unknown.Add(1)
		case ctx.Err() == nil:
			t.Errorf("%s: %v", c.counter, err)
		}
	}
}

func (c *teller) audit(ctx context.Context, t *testing.T) {
	for s := range c.view.Updates(ctx) {
		sum := 0
		for e := range s.All() {
			if n, _ := strconv.Atoi(string(e.Value)); strings.HasPrefix(e.Key, "account.") {
				sum += n
			}
		}
		if sum != 0 {
			t.Errorf("the view of %s shows a sum of %d", c.counter, sum)
			return
		}
	}
}

// awaitCount waits until the teller's view shows at least n of its transfers, and returns their number.
func (c *teller) awaitCount(t *testing.T, n int64) int64 {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for s := range c.view.Updates(ctx) {
		value, _ := s.Get(c.counter)
		if count, _ := strconv.ParseInt(string(value), 10, 64); count >= n {
			return count
		}
	}
	t.Fatalf("%s did not reach %d; the view's error is %v", c.counter, n, c.view.Err())
	return 0
}

// TestTransfers moves amounts between keys with the Go, JavaScript and Python packages while each server in turn is
// killed, frozen and cut off. Every view must balance at all times, every client must continue during the fault, and no
// transfer may be lost or applied twice. The short form kills the leader of three servers.
func TestTransfers(t *testing.T) {
	for _, n := range effort.Pick([]int{3}, []int{3, 5}) {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			servers, network := startNetworked(t, n, "")
			js, err := jetstream.New(servers[0].Connect(t))
			must(t, err)
			untilDone(t, "create the bucket", func(ctx context.Context) error {
				_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "bank", Replicas: n})
				return err
			})
			if testing.Short() {
				leader := servers[untilLeader(t, servers, "bank")]
				transferThrough(t, servers, leader, leader.Kill, func() { must(t, leader.Start()) })
				return
			}
			for i, s := range servers {
				signal := func(sig syscall.Signal) func() { return func() { must(t, s.Signal(sig)) } }
				for name, fault := range map[string][2]func(){
					"killed":  {s.Kill, func() { must(t, s.Start()) }},
					"frozen":  {signal(syscall.SIGSTOP), signal(syscall.SIGCONT)},
					"cut-off": {func() { network.Isolate(i, n) }, network.Heal},
				} {
					(&fleet{t: t, servers: servers}).untilHealth(i, true, time.Minute)
					t.Run(fmt.Sprint("n", i, "-", name), func(t *testing.T) { transferThrough(t, servers, s, fault[0], fault[1]) })
				}
			}
		})
	}
}

// transferThrough runs a Go teller on each server, and the other tellers on the faulty one, before, during and after one fault.
func transferThrough(t *testing.T, servers []*process.Server, faulty *process.Server, inject, heal func()) {
	commands := tellerCommands(t)
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	defer group.Wait()
	defer cancel()
	var tellers []*teller
	for i, s := range servers {
		b := openFrom(t, s, "bank")
		view, err := b.View(ctx, ">")
		must(t, err)
		defer view.Close()
		c := &teller{bucket: b, view: view, counter: fmt.Sprint(t.Name(), "/", i)}
		tellers = append(tellers, c)
		group.Go(func() { c.transfer(ctx, t) })
		group.Go(func() { c.audit(ctx, t) })
	}
	for language, command := range commands {
		c := &teller{view: tellers[0].view, counter: t.Name() + "/" + language}
		tellers = append(tellers, c)
		group.Go(func() { c.transferWith(ctx, t, append(command, faulty.URL(), c.counter)) })
	}
	progress := func() {
		for _, c := range tellers {
			c.awaitCount(t, c.confirmed.Load()+c.unknown.Load()+3)
		}
	}
	progress()
	heal = sync.OnceFunc(heal)
	defer heal()
	inject()
	began := time.Now()
	progress()
	recovery := time.Since(began)
	heal()
	progress()
	cancel()
	group.Wait()
	var confirmed, unknown int64
	for _, c := range tellers {
		low, open := c.confirmed.Load(), c.unknown.Load()
		if count := c.awaitCount(t, low); count > low+open {
			t.Errorf("%s is %d after %d confirmed and %d unknown transfers", c.counter, count, low, open)
		}
		confirmed, unknown = confirmed+low, unknown+open
	}
	t.Logf("all clients were current after %.1f s; %d confirmed and %d unknown transfers", recovery.Seconds(), confirmed, unknown)
}
