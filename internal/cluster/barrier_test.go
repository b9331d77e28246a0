package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/membership"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/sim/simnet"
	"github.com/cleatkv/cleat/test/effort"
)

// oldCluster is a stopped cluster whose directories have an old format, and a bucket "b" with the key "k".
type oldCluster struct {
	*trio
	ids    []host.Identity
	ports  []*simnet.Port
	failed chan error
}

func newOldCluster(t *testing.T, n, format int, seed uint64) *oldCluster {
	c := &oldCluster{trio: prepareTrio(t, n), ports: make([]*simnet.Port, n), failed: make(chan error, 100)}
	for i := range n {
		c.fs[i] = simfs.New(seed+uint64(i), simfs.Strict)
	}
	c.startAll()
	create(t, c.servers[0], bucket("b", n, api.FileStorage))
	c.putAnywhere(0, "KV_b", "$KV.b.k", "old")
	time.Sleep(5 * time.Second)
	for i, s := range c.servers {
		c.ids = append(c.ids, s.Identity())
		c.check(s.Close())
		c.age(i, format)
	}
	c.more = func(o *Options) {
		i := slices.Index(c.routes, o.Route.Listen)
		c.ports[i] = c.plug(i)
		o.Route.ListenOn, o.Route.Dial = c.ports[i].Listen, c.ports[i].Dial
		o.OnFatal = func(err error) { c.failed <- err }
		o.Hooks = &openedAfterMark{t: t, fs: c.disk(i)}
	}
	return c
}

func (c *oldCluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *oldCluster) disk(i int) *simfs.FS { return c.fs[i].(*simfs.FS) }

func (c *oldCluster) plug(i int) *simnet.Port {
	address, _, _ := strings.Cut(c.routes[i], ":")
	return c.net.Plug(address)
}

// age rewrites the server records and the mark of a stopped server, as a release of that format would have left them.
func (c *oldCluster) age(i, format int) {
	id := c.ids[i]
	r := &recovery{c: New(Options{FS: c.fs[i], Dir: "data", Logger: logger(c.t)})}
	r.c.SetIdentity(id)
	c.check(r.openState())
	e := r.c.metaEngine
	m, err := meta.New(e, host.GenesisEntry(nil), nil)
	c.check(err)
	tx := e.Begin()
	for _, s := range m.Servers() {
		s.Format = format
		tx.SetAux(fmt.Sprintf("server/%016x", s.ID), host.EncodeJSON(s))
	}
	c.check(tx.Commit(e.Applied()))
	c.check(e.Checkpoint())
	c.check(r.c.Close())
	id.Format = 0
	if format >= meta.FormatIdentity {
		id.Format = format
	}
	c.check(id.Save(c.fs[i], "data"))
}

// openedAfterMark fails the test if a stream is opened in a directory that an old build would accept.
type openedAfterMark struct {
	deaf
	t  *testing.T
	fs *simfs.FS
}

func (h *openedAfterMark) StreamStarted(s *Stream) {
	id, _, err := host.ReadIdentity(h.fs.CrashClone(simfs.Nothing, 1), "data")
	if err != nil || id.Format < meta.FormatMin {
		h.t.Errorf("%s opened a stream with the durable mark %d (%v)", s.c.ServerName(), id.Format, err)
	}
}

// otherBuild plays the handshakes of another build. It accepts only this build, and ignores all frames.
type otherBuild struct {
	greeting  peers.Greeting
	transport *peer.Transport
	refusal   atomic.Value
	connected atomic.Bool
}

func (b *otherBuild) Hello() json.RawMessage              { return host.EncodeJSON(b.greeting) }
func (b *otherBuild) Refused(by peer.Hello)               { b.refusal.Store(by.Refused) }
func (b *otherBuild) NewReceiver() peer.Receiver          { return b }
func (*otherBuild) Frame(uint64, peer.Kind, []byte) error { return nil }
func (*otherBuild) TurnEnd()                              {}
func (b *otherBuild) Up(uint64)                           { b.connected.Store(true) }
func (*otherBuild) Down(uint64, bool)                     {}

func (*otherBuild) Greet(from peer.Hello) error {
	var g peers.Greeting
	if err := json.Unmarshal(from.Extra, &g); err != nil || g.Format() != meta.Format {
		return errors.New("not the build under test")
	}
	return nil
}

// startBuild starts server i with a build of the given format.
func (c *oldCluster) startBuild(i, format int) *otherBuild {
	return c.startGreeting(i, peers.Greeting{MetaLatest: format})
}

func (c *oldCluster) startGreeting(i int, g peers.Greeting) *otherBuild {
	g.Cluster, g.Route = c.ids[i].Cluster, c.routes[i]
	b, p := &otherBuild{greeting: g}, c.plug(i)
	var err error
	b.transport, err = peer.Listen(peer.Options{
		Cluster: "C", Server: c.ids[i].Server, Name: fmt.Sprint("n", i), Listen: c.routes[i], ListenOn: p.Listen, Dial: p.Dial, Logger: logger(c.t),
	}, b)
	c.check(err)
	c.t.Cleanup(func() { _ = b.transport.Close() })
	b.transport.Accept()
	for _, address := range c.routes {
		b.transport.Dial(address)
	}
	return b
}

// watchWrites returns a function that lists the changes to a disk from now on.
func watchWrites(disk *simfs.FS) func() []string {
	var mu sync.Mutex
	var all []string
	disk.SetHook(func(op simfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Writes() && op.Kind != "lock" && op.Kind != "mkdir" && op.Kind != "sync" { // LockDir, on files that exist.
			all = append(all, op.String())
		}
		return nil
	})
	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		return all
	}
}

func isFormed(s *Cluster) bool {
	select {
	case <-s.Formed():
		return true
	default:
		return false
	}
}

func (c *oldCluster) wantWaiting(i int, reason string) {
	c.t.Helper()
	s := c.servers[i]
	if isFormed(s) || !strings.Contains(fmt.Sprint(s.Excluded()), reason) || !strings.Contains(fmt.Sprint(s.Serving()), reason) {
		c.t.Fatalf("n%d should wait with %q: formed %t, excluded: %v, serving: %v", i, reason, isFormed(s), s.Excluded(), s.Serving())
	}
}

// wantServing checks that the servers have the key's value, and that the cluster has exactly this format.
func (c *oldCluster) wantServing(value string, format int, servers ...int) {
	c.t.Helper()
	for _, i := range servers {
		c.formed(i)
		s := c.servers[i]
		eventually(c.t, fmt.Sprintf("n%d has %q", i, value), func() bool {
			v, _ := get(c.t, waitStream(c.t, s, "KV_b"), "$KV.b.k")
			return v == value
		})
	}
	time.Sleep(5 * time.Second)
	for _, i := range servers {
		if s := c.servers[i]; s.Meta().Floor() != format || s.Identity().Format != format || s.Excluded() != nil {
			c.t.Fatalf("n%d has format %d and the mark %d, want %d; excluded: %v", i, s.Meta().Floor(), s.Identity().Format, format, s.Excluded())
		}
	}
}

func TestBarrierRaisesAbsentServersNoHigherThanFormatMin(t *testing.T) {
	for _, format := range []int{0, 6, 17} {
		runInBubble(t, fmt.Sprint("format ", format), func(t *testing.T) {
			c := newOldCluster(t, 3, format, 1)
			c.start(0)
			writes := watchWrites(c.disk(0))
			time.Sleep(time.Minute)
			c.wantWaiting(0, "a majority of the servers")
			if all := writes(); len(all) > 0 {
				t.Fatalf("a lone server wrote: %v", all)
			}
			c.start(1)
			c.wantServing("old", meta.FormatMin, 0, 1)
			c.putAnywhere(0, "KV_b", "$KV.b.k", "new")

			for _, build := range []int{meta.FormatMin - 1, meta.FormatMin} {
				b := c.startBuild(2, build)
				time.Sleep(5 * time.Second)
				if refused := build < meta.FormatMin; b.connected.Load() == refused || refused && !strings.Contains(fmt.Sprint(b.refusal.Load()), "install the newer build") {
					t.Fatalf("a build of format %d: connected %t, refusal %v", build, b.connected.Load(), b.refusal.Load())
				}
				c.check(b.transport.Close())
			}
			c.start(2)
			c.wantServing("new", meta.Format, 0, 1, 2)
			if len(c.failed) > 0 {
				t.Error(<-c.failed)
			}
		})
	}
}

func TestServerAmongOldBuildsStopsWithoutWriting(t *testing.T) {
	for _, upgraded := range []int{1, 2} {
		runInBubble(t, fmt.Sprint(upgraded, " upgraded"), func(t *testing.T) {
			c := newOldCluster(t, 3, 17, 1)
			var writes []func() []string
			for i := 2; i >= 0; i-- {
				if i >= upgraded {
					c.startBuild(i, 17)
					continue
				}
				writes = append(writes, watchWrites(c.disk(i)))
				c.start(i)
			}
			eventually(t, "the upgraded servers stop", func() bool { return len(c.failed) == upgraded })
			for i := range upgraded {
				if err := <-c.failed; !strings.Contains(err.Error(), "stop all servers and upgrade them together, or upgrade to 0.13 first") {
					t.Error(err)
				}
				c.check(c.servers[i].Close())
			}
			for _, all := range writes {
				if len(all()) > 0 {
					t.Errorf("a refused server wrote: %v", all())
				}
			}
		})
	}
}

// Without routes, an empty server would take the refused members for absent, and bootstrap a second cluster.
func TestEmptySeedAmongOldBuildsStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOldCluster(t, 3, 17, 1)
		c.startBuild(1, 17)
		start(t, Options{Name: "n0", Route: c.route(c.routes[0], c.routes[0]), OnFatal: func(err error) { c.failed <- err }})
		time.Sleep(4 * time.Second)
		if len(c.failed) == 0 {
			t.Error("the server keeps running")
		}
	})
}

func TestHoldFormatBelowFormatMin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOldCluster(t, 3, 17, 1)
		for _, route := range []*Route{c.route(c.routes[0], c.routes...), nil} {
			writes := watchWrites(c.disk(0))
			err := New(Options{FS: c.fs[0], Dir: "data", Route: route, HoldFormat: true, Logger: logger(t)}).Start()
			if !errors.Is(err, membership.ErrHeldTooLow) || len(writes()) > 0 {
				t.Errorf("the start ended with %v, and wrote %v", err, writes())
			}
		}

		// A peer of the previous release that holds the old format keeps it for all.
		b := c.startGreeting(2, peers.Greeting{MetaLatest: 6, MetaHeld: meta.FormatMin})
		c.start(0)
		c.start(1)
		time.Sleep(time.Minute)
		c.wantWaiting(0, `server "n2" holds format 17`)
		c.check(b.transport.Close())
		c.wantServing("old", meta.FormatMin, 0, 1)
	})
}

// A peer of the previous release would keep replicating to an old build.
func TestBarrierWaitsForMemberThatOnlyPeersReach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOldCluster(t, 5, 17, 1)
		b := c.startBuild(3, meta.FormatMin)
		for i := range 3 {
			c.start(i)
		}
		report := fmt.Appendf(nil, `{"connected": {"%d": 1}}`, c.ids[4].Server)
		for range 30 {
			time.Sleep(time.Second / 2)
			for _, id := range c.ids[:3] {
				c.check(b.transport.Send(id.Server, peer.LaneRaft, peer.Urgent, peer.KindProgress, func(dst []byte) []byte { return append(dst, report...) }))
			}
		}
		c.wantWaiting(0, `server "n4" is connected to other servers`)
		c.check(b.transport.Close())
		c.wantServing("old", meta.FormatMin, 0, 1, 2)
	})
}

func TestBarrierWaitsUntilTheMarkIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOldCluster(t, 3, 17, 1)
		c.disk(0).SetHook(func(op simfs.Op) error {
			if op.Writes() && strings.Contains(op.Path, host.IdentityFile) {
				return syscall.ENOSPC
			}
			return nil
		})
		for i := range 3 {
			c.start(i)
		}
		c.wantServing("old", meta.FormatMin, 1, 2)
		c.wantWaiting(0, "no space")
		c.disk(0).SetHook(nil)
		c.wantServing("old", meta.Format, 0, 1, 2)
	})
}

// startFaulty starts a server whose power is cut, or whose disk becomes full, at a random write. The returned function
// stops the server, and leaves its disk with free space.
func (c *oldCluster) startFaulty(i int, random *rand.Rand) (stop func()) {
	disk, at, full := c.disk(i), int64(1+random.IntN(60)), random.IntN(3) == 0
	outcome, seed := simfs.Outcome(random.IntN(int(simfs.Torn))), random.Uint64()
	c.start(i) // Its writes begin only after it has met a peer, unless it has passed the barrier.
	var writes atomic.Int64
	var left atomic.Pointer[simfs.FS]
	port := c.ports[i]
	cut := sync.OnceFunc(func() {
		port.Unplug(false)
		left.Store(disk.CrashClone(outcome, seed))
	})
	disk.SetHook(func(op simfs.Op) error {
		switch {
		case !op.Writes() || writes.Add(1) < at:
		case !full:
			cut()
		case op.Kind == "write" || op.Kind == "create":
			return syscall.ENOSPC
		}
		return nil
	})
	return func() {
		cut()
		_ = c.servers[i].Close() // It may fail on the full disk, which is no longer used.
		c.fs[i] = left.Load()
	}
}

func TestBarrierUnderFaults(t *testing.T) {
	for seed := range uint64(effort.Pick(12, 300)) {
		runInBubble(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			c := newOldCluster(t, 3, []int{0, 6, 12, 16}[seed%4], seed)
			for range 4 {
				var stops []func()
				for _, i := range random.Perm(3) {
					id, _, err := host.ReadIdentity(c.fs[i], "data")
					c.check(err)
					switch choice := random.IntN(6); {
					case choice == 0 && id.Format < meta.FormatMin:
						b := c.startBuild(i, 17)
						stops = append(stops, func() {
							if b.connected.Load() {
								t.Error("an old build was accepted")
							}
							c.check(b.transport.Close())
						})
					case choice > 1:
						stops = append(stops, c.startFaulty(i, random))
					}
				}
				time.Sleep(time.Duration(random.Int64N(int64(8 * time.Second))))
				for _, stop := range stops {
					stop()
				}
			}
			order := random.Perm(3)
			c.start(order[0])
			c.start(order[1])
			c.formed(order[0])
			c.formed(order[1])
			c.putAnywhere(order[0], "KV_b", "$KV.b.other", "v")
			c.start(order[2])
			c.wantServing("old", meta.Format, 0, 1, 2)
		})
	}
}

// The initial members record their formats in the bootstrap, so it does not matter if one of them dies right after it.
func TestNewClusterStartsAtTheOfferedFormat(t *testing.T) {
	for held, want := range map[string]int{"": meta.Format, "n0": meta.FormatMin, "n2": meta.FormatMin} {
		runInBubble(t, "held: "+held, func(t *testing.T) {
			c := prepareTrio(t, 3)
			c.more = func(o *Options) { o.HoldFormat = o.Name == held }
			for i := range c.servers {
				c.start(i)
			}
			for i, s := range c.servers {
				c.formed(i)
				if s.Meta().Floor() != want || s.Identity().Format < meta.FormatMin {
					t.Errorf("n%d starts at format %d with the mark %d, want %d", i, s.Meta().Floor(), s.Identity().Format, want)
				}
			}
		})
	}
}
