package clusters

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/sim/simnet"
)

// A gray failure leaves a server running and connected. Among other faults, only safety can be required of it (see
// actor.hang). Alone, it must not stop any client for longer than grayTime (see world.endure).

const (
	grayTime = 15 * time.Second
	promptly = 700 * time.Millisecond // for a put and a get, on the longest links but without a slow fsync
)

var grayFaults = []struct {
	name   string
	inject func(victim, other *host)
}{
	{"hung disk", func(h, _ *host) { h.delaySyncs(time.Hour) }},
	{"slow disk", func(h, _ *host) { h.delaySyncs(800 * time.Millisecond) }},
	{"cut link", func(h, other *host) { h.cutTo(other); other.cutTo(h) }},
	{"half-cut link", func(h, other *host) { other.cutTo(h) }},
}

func (h *host) cutTo(other *host) {
	h.w.wire.Change(h.address, other.address, func(l *simnet.Link) { l.Cut = true })
}

// delaySyncs delays each fsync of the log, until the disk gets another hook or the server is stopped.
func (h *host) delaySyncs(by time.Duration) {
	<-h.turn
	defer h.free()
	l, hook := h.now(), h.hooks.Add(1)
	h.disk.SetHook(func(op simfs.Op) error {
		if l != nil && strings.HasPrefix(op.Kind, "sync") && strings.Contains(op.Path, "/wal/") {
			for end := time.Now().Add(by); time.Now().Before(end) && h.hooks.Load() == hook && l.ctx.Err() == nil; {
				time.Sleep(50 * time.Millisecond)
			}
		}
		return nil
	})
}

// hang makes a disk very slow or stalls it. The server may lose power meanwhile, with state that is ahead of its log.
func (a *actor) hang() {
	h, by := a.host(), []time.Duration{800 * time.Millisecond, time.Hour}[a.random.IntN(2)]
	a.w.note("%s: each sync takes %s", h.name, by)
	h.delaySyncs(by)
	a.pause(12 * time.Second)
	if a.random.IntN(3) == 0 {
		h.cutPower(simfs.Outcome(a.random.IntN(4)))
		h.start()
	}
	a.w.note("%s: the disk works again", h.name)
	h.hook(nil)
}

// endure applies one gray fault to a bucket's leader or follower in the healed cluster. While it lasts, puts, gets and
// watchers must work at every server.
func (w *world) endure(n uint64) {
	b, fault := w.buckets[0], grayFaults[n%uint64(len(grayFaults))]
	var pair []*host
	if !w.within(healTime, "a leader before the gray fault", func() error {
		if pair = []*host{w.leader(b)}; pair[0] == nil {
			return errUnknown
		}
		return nil
	}) {
		return
	}
	for _, h := range w.hosts {
		if s := h.stream(b); h != pair[0] && s != nil && s.Readable() {
			pair = append(pair, h)
		}
	}
	if len(pair) < 3 {
		return // The bucket was scaled down, and tolerates no failure.
	}
	if n/uint64(len(grayFaults))%2 == 1 {
		slices.Reverse(pair[:2])
	}
	var clients []*client
	for _, h := range w.hosts {
		clients = append(clients, &client{w: w, home: h, name: "gray-" + h.name, random: w.randomOf("gray" + h.name)})
	}
	for _, h := range pair[:2] {
		v := &watcher{w: w, home: h, b: b, h: b.history, name: "gray" + h.name, pulls: w.draw()%2 == 0}
		b.history.mu.Lock()
		b.history.watchers = append(b.history.watchers, v)
		b.history.mu.Unlock()
		w.watching.Go(v.run)
	}
	time.Sleep(time.Second)
	w.note("gray fault: %s of %s (and %s)", fault.name, pair[0].name, pair[1].name)
	fault.inject(pair[0], pair[1])
	defer w.heal()
	for end := time.Now().Add(grayTime); time.Now().Before(end); time.Sleep(40 * time.Millisecond) {
		clients[slices.Index(w.hosts, pair[2])].write(b, &op{key: "last", expect: -1}) // Enough to fill Raft's window.
	}
	if err := progresses(b, slices.DeleteFunc(clients, func(c *client) bool { return c.home.replaced(b) })); err != nil {
		w.violated(fmt.Errorf("%s after the %s of %s: %w", grayTime, fault.name, pair[0].name, err))
	}
}

// replaced reports whether a sidelined server has lost its replica to replace_after. With a hung disk it cannot apply that
// change, so it only refuses requests and disconnects its clients. The simulated clients cannot move.
func (h *host) replaced(b *bucket) bool {
	leader, c := h.w.leader(b), h.open().cluster
	return leader != nil && c.Progress().Sidelined && c.Serving() != nil && !slices.Contains(leader.stream(b).Servers(), c.ServerID())
}

func progresses(b *bucket, clients []*client) error {
	for _, c := range clients {
		began := time.Now()
		if err := c.usable(b); err != nil || time.Since(began) > promptly {
			return fmt.Errorf("a put and a get at %s took %s (%v)", c.home.name, time.Since(began), err)
		}
	}
	last, err := clients[0].get(b, "last")
	if err != nil {
		return err
	}
	time.Sleep(promptly)
	excused := make(map[*host]bool)
	for _, h := range clients[0].w.hosts {
		excused[h] = h.replaced(b)
	}
	b.history.mu.Lock()
	defer b.history.mu.Unlock()
	for _, v := range b.history.watchers {
		if n := len(v.seen); !excused[v.home] && (n == 0 || v.seen[n-1].rev < last.rev) {
			return fmt.Errorf("%s at %s has not received revision %d", v.name, v.home.name, last.rev)
		}
	}
	return nil
}

// endures reports whether the run ends with a gray fault. Short tests sample a few.
func (w *world) endures() bool {
	if *only != "" {
		return strings.Contains(*only, "hangs")
	}
	return !testing.Short() || w.seed%5 == 1
}

func TestLossyLeaderIsSidelined(t *testing.T) {
	for _, n := range []int{3, 5} {
		script(t, 1, n, func(t *testing.T, w *world) {
			b := &bucket{Bucket: kv.Bucket{Name: "b", History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
			w.within(healTime, "create the bucket", func() error {
				_, err := w.hosts[0].call("STREAM.CREATE."+kv.StreamName(b.Name), b.StreamConfig())
				return err
			})
			time.Sleep(3 * time.Second)
			lossy, began := w.leader(b), time.Now()
			lossy.changeLinks(func(l *simnet.Link) { l.Loss = 0.2 })
			w.within(healTime, "only the lossy server is unready, and another one leads", func() error {
				if lossy.leads(b) {
					return fmt.Errorf("%s leads", lossy.name)
				}
				return w.onlyUnready(lossy)
			})
			t.Logf("%d servers: sidelined after %s", n, time.Since(began))
		})
	}
}
