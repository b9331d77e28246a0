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

// tellerTTL is that of the tellers' locks, in all three languages.
const tellerTTL = 3 * time.Second

// openFrom opens a bucket on a connection that starts at one server and learns of the others.
func openFrom(t *testing.T, url, bucket string) *cleatkv.Bucket {
	nc, err := nats.Connect(url, cleatkv.Failover())
	must(t, err)
	t.Cleanup(func() {
		nc.Close()
		if nc.Stats().Reconnects > 1 {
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

// transfer makes three kinds of transfers in turn:
//
//   - "unlocked" and "plain" ones are repeated only after a definite failure, and the latter run under a lock;
//   - "id" ones run under a lock, and are repeated after any failure, relying on their id key.
func (c *teller) transfer(ctx context.Context, t *testing.T) {
	for n := 0; loop.Sleep(ctx, 20*time.Millisecond); n++ {
		kind, id := []string{"unlocked", "plain", "id"}[n%3], fmt.Sprint("paid.", c.counter, ".", n)
		for unknown := false; ; {
			err := c.attempt(ctx, kind, id)
			unknown = unknown || errors.Is(err, cleatkv.ErrUnknownOutcome)
			switch {
			case err == nil:
				c.confirmed.Add(1)
			case unknown && (kind != "id" || ctx.Err() != nil):
				c.unknown.Add(1)
			case ctx.Err() != nil:
			case errors.Is(err, cleatkv.ErrUnknownOutcome), errors.Is(err, cleatkv.ErrLost), errors.Is(err, cleatkv.ErrUnavailable):
				continue
			default:
				t.Errorf("%s: %v", c.counter, err)
			}
			break
		}
	}
}

func (c *teller) attempt(ctx context.Context, kind, id string) error {
	const accounts = 10
	var fence []cleatkv.UpdateOption
	if kind != "unlocked" {
		lock, err := c.bucket.Lock(ctx, "lock."+kind+"."+c.counter, cleatkv.TTL(tellerTTL))
		if err != nil {
			return err
		}
		defer func() { _ = lock.Unlock() }() // A loss undoes nothing.
		ctx, fence = lock.Context(), append(fence, lock.Fence())
	}
	from, to, amount := rand.N(accounts), rand.N(accounts), 1+rand.Int64N(99)
	return c.bucket.Update(ctx, func(tx *cleatkv.Tx) error {
		if _, err := tx.Get(id); err == nil && kind != "id" {
			return fmt.Errorf("%s was stored despite a definite failure", id)
		} else if !errors.Is(err, cleatkv.ErrNotFound) {
			return err
		}
		tx.Put(id, nil)
		_, debit := tx.Add(fmt.Sprint("account.", from), -amount)
		_, credit := tx.Add(fmt.Sprint("account.", to), amount)
		_, count := tx.Add(c.counter, 1)
		return cmp.Or(debit, credit, count)
	}, fence...)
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
// killed, frozen and cut off, and through outages that outlast their locks. Every view must balance at all times, every
// client must continue during a single server's fault, and no transfer may be lost or applied twice. The short form has
// one outage, and kills the leader of three servers.
func TestTransfers(t *testing.T) {
	for _, n := range effort.Pick([]int{3}, []int{3, 5}) {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			servers, network := startNetworked(t, n, "")
			createBank(t, servers)
			for _, kind := range effort.Pick([]string{"plain"}, []string{"plain", "id"}) {
				t.Run("outage-"+kind, func(t *testing.T) { transferThroughOutage(t, servers, kind) })
			}
			if testing.Short() {
				leader := servers[untilLeader(t, servers, "bank")]
				transferThrough(t, servers, leader, leader.URL, leader.Kill, func() { must(t, leader.Start()) })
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
					t.Run(fmt.Sprint("n", i, "-", name), func(t *testing.T) { transferThrough(t, servers, s, s.URL, fault[0], fault[1]) })
				}
			}
		})
	}
}

// transferThroughOutage freezes all servers for longer than the TTL, while a teller of each language waits for the reply
// to a commit of the given kind.
func transferThroughOutage(t *testing.T, servers []*process.Server, kind string) {
	var relays []*relay
	relayed := func() string {
		relays = append(relays, startRelay(t, servers[0]))
		return relays[len(relays)-1].url
	}
	signalAll := func(sig syscall.Signal) {
		for _, s := range servers {
			must(t, s.Signal(sig))
		}
	}
	transferThrough(t, servers, servers[0], relayed, func() {
		for _, r := range relays {
			r.muteCommit("lock." + kind)
		}
		for _, r := range relays {
			r.awaitCommit(t)
		}
		defer signalAll(syscall.SIGCONT)
		signalAll(syscall.SIGSTOP)
		time.Sleep(tellerTTL + time.Second)
	}, func() {})
}

// transferThrough runs a Go teller on each server, and the other tellers on the faulty one, before, during and after one
// fault. faultyURL is called once for each teller of that server.
func transferThrough(t *testing.T, servers []*process.Server, faulty *process.Server, faultyURL func() string, inject, heal func()) {
	commands := tellerCommands(t)
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	defer group.Wait()
	defer cancel()
	var tellers []*teller
	for i, s := range servers {
		url := s.URL()
		if s == faulty {
			url = faultyURL()
		}
		b := openFrom(t, url, "bank")
		view, err := b.View(ctx, "*.*") // The accounts and counters, without the id keys and locks.
		must(t, err)
		defer view.Close()
		c := &teller{bucket: b, view: view, counter: fmt.Sprint("count.", t.Name(), "/", i)}
		tellers = append(tellers, c)
		group.Go(func() { c.transfer(ctx, t) })
		group.Go(func() { c.audit(ctx, t) })
	}
	for language, command := range commands {
		c := &teller{view: tellers[0].view, counter: "count." + t.Name() + "/" + language}
		tellers = append(tellers, c)
		command = append(command, faultyURL(), c.counter)
		group.Go(func() { c.transferWith(ctx, t, command) })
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
