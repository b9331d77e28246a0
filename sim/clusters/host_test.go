package clusters

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/node"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/sim/simnet"
)

// host is a machine: a disk, a clock, and the server that runs on it now and then.
type host struct {
	w        *world
	name     string // of the server
	address  string // in the network
	flags    *config.Flags
	config   *config.Config
	clock    clock
	restarts bool   // the server restarts itself where it would ask the simulator to
	intruder bool   // it claims the name of another host, see intrude
	shards   int    // per account
	logKept  uint64 // log entries for servers that are late
	room     int64  // on the disk; 0: there is always more

	turn chan struct{} // has one element, which is held by who starts or ends the server
	disk *simfs.FS     // of whoever has that
	ends sync.WaitGroup

	hooks atomic.Int64 // counts the changes of the disk's hook

	mu   sync.Mutex
	life *life // nil: no server runs
}

// life is a server from its start to its end. What it does after that reaches nobody.
type life struct {
	host  *host
	port  *simnet.Port
	inbox string // begins the subjects of answers to clients here
	ctx   context.Context
	stop  context.CancelFunc
	ended chan struct{}

	parts  atomic.Pointer[parts] // once clients can connect
	over   atomic.Bool
	doomed atomic.Bool // its disk fails, so it has to stop

	mu      sync.Mutex
	asked   int
	waiting map[string]func(*broker.Msg)
}

// parts are what is looked at inside a server.
type parts struct {
	cluster *cluster.Cluster
	account *broker.Account
	system  *broker.Account // for who operates the cluster
}

func (w *world) newHost(i int, routes []string) *host {
	h := &host{w: w, name: fmt.Sprint("n", i), address: hostAddress(i), disk: simfs.New(w.draw(), simfs.Strict), turn: make(chan struct{}, 1)}
	h.shards = 1 + i%3
	if few := w.draw() % 3; few > 0 { // On a small disk the log has small segments, which come and go.
		h.logKept, h.room = []uint64{0, 10, 100}[few], 32<<20
	}
	if strings.Contains(*only, "strandings") {
		h.logKept = 10 // With its whole log a founder in memory loses nothing by a restart.
	}
	var err error
	if h.flags, err = config.ParseFlags("cleat", []string{
		"-n", h.name, "-a", h.address, "-m", "0", "-sd", "/data", "-cluster_name", "C", "-min_replicas", "1",
		"-cluster", "nats://" + h.address + ":6222", "-routes", strings.Join(routes, ","),
	}); err == nil {
		h.config, err = config.Load(h.flags)
	}
	if err != nil {
		panic(err) // It is our own configuration.
	}
	h.config.ServerTags = tagsOf(i)
	h.free()
	return h
}

func hostAddress(i int) string { return fmt.Sprint("10.0.0.", i) }

// now is the life of the moment, or nil.
func (h *host) now() *life {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.life
}

// open gives the parts of the server of the moment, or nil.
func (h *host) open() *parts {
	if l := h.now(); l != nil {
		return l.parts.Load()
	}
	return nil
}

// start starts a server on what the disk holds.
func (h *host) start() {
	<-h.turn
	defer h.free()
	if h.now() == nil {
		h.begin()
	}
}

// begin is start for who has the turn.
func (h *host) begin() {
	h.clock.setUntilRestart(0)
	h.disk.SetCapacity(h.room)
	ctx, stop := context.WithCancel(context.Background())
	l := &life{
		host: h, port: h.w.wire.Plug(h.address), inbox: fmt.Sprintf("_INBOX.%s-%d.", h.name, h.w.lives.Add(1)),
		ctx: ctx, stop: stop, ended: make(chan struct{}), waiting: map[string]func(*broker.Msg){},
	}
	h.mu.Lock()
	h.life = l
	h.mu.Unlock()
	o := node.Options{
		Flags: h.flags, Config: h.config, Log: node.Log{Logger: slog.New(slog.NewTextHandler(&prefixed{l}, &slog.HandlerOptions{Level: &h.w.level}))},
		World: node.World{FS: h.disk, WallClock: h.clock.now, LeaseClock: h.leaseClock(), ListenOn: l.port.Listen, Dial: h.w.names.resolving(l.port.Dial), Opened: l.opened, Supervised: !h.restarts, LogKept: h.logKept, ShardsPerAccount: h.shards, SweepSpeedup: h.w.sweepSpeedup},
	}
	go func() {
		err := node.Run(ctx, o)
		close(l.ended)
		switch {
		case err == nil || l.over.Load():
		case l.doomed.Load() || h == h.w.unlucky.Load() || h.intruder:
			h.w.note("%s stops by itself: %v", h.name, err)
			time.Sleep(time.Second)
			h.again(l)
		default:
			h.w.violated(fmt.Errorf("%s stops by itself: %w", h.name, err))
		}
	}()
}

// again starts a server that has stopped by itself, as a service manager does.
func (h *host) again(l *life) {
	<-h.turn
	defer h.free()
	if h.now() == l && !h.w.done.Load() {
		h.end(l, false)
		h.disk = h.disk.KillClone(h.w.draw())
		h.begin()
	}
}

// opened is told that clients can connect.
func (l *life) opened(b *broker.Broker, c *cluster.Cluster) {
	p := &parts{c, b.Account("$G"), b.System()}
	p.account.SubscribeWide(l.inbox+">", "", l.answered)
	p.system.SubscribeWide(l.inbox+">", "", l.answered)
	p.account.Subscribe(skipAdvisories, "", l.host.w.noteSkip)
	l.parts.Store(p)
}

// shutdown ends the server in order.
func (h *host) shutdown() {
	<-h.turn
	defer h.free()
	l := h.now()
	if l == nil {
		return
	}
	l.stop()
	for !l.over.Load() {
		select {
		case <-l.ended:
			h.end(l, false)
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
	h.end(l, true) // The machine ended on the way, see endAt.
	h.disk = h.disk.KillClone(h.w.draw())
	h.bury(l)
}

// kill ends the process. The next one reads all that was written, whether it was synced or not.
func (h *host) kill() {
	<-h.turn
	defer h.free()
	l := h.now()
	h.end(l, false)
	h.disk = h.disk.KillClone(h.w.draw())
	h.bury(l)
}

// cutPower ends the machine. Its disk has what was synced, and of the rest what the outcome says.
func (h *host) cutPower(left simfs.Outcome) {
	<-h.turn
	defer h.free()
	h.w.note("cut the power of %s: %s of what was not synced is left", h.name, left)
	l := h.now()
	h.end(l, true)
	h.disk = h.disk.CrashClone(left, h.w.draw())
	h.bury(l)
}

// end makes a life one of the past. What it does from now on reaches nobody.
func (h *host) end(l *life, silent bool) {
	if l == nil {
		return
	}
	h.w.forget(h)
	l.over.Store(true)
	l.port.Unplug(silent)
	h.mu.Lock()
	h.life = nil
	h.mu.Unlock()
}

// bury lets what is left of a server end, on the disk that it had.
func (h *host) bury(l *life) {
	if l != nil {
		l.stop()
		h.ends.Go(func() { <-l.ended })
	}
}

// hook sets what is asked before every call to the disk, until the server ends.
func (h *host) hook(f func(simfs.Op) error) {
	<-h.turn
	defer h.free()
	h.hooks.Add(1)
	h.disk.SetHook(f)
}

func (h *host) free() { h.turn <- struct{}{} }

// answered hands an answer to whoever waits for it.
func (l *life) answered(m *broker.Msg) {
	if l.over.Load() {
		return
	}
	l.mu.Lock()
	f := l.waiting[m.Subject]
	l.mu.Unlock()
	if f != nil {
		f(m)
	}
}

// listen has f called with what comes for a new inbox, until stop is called.
func (l *life) listen(f func(*broker.Msg)) (inbox string, stop func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked++
	inbox = fmt.Sprint(l.inbox, l.asked)
	l.waiting[inbox] = f
	return inbox, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.waiting, inbox)
	}
}

// subscribe is listen for messages that keep the subject that they were published to.
func (l *life) subscribe(f func(*broker.Msg)) (inbox string, stop func()) {
	l.mu.Lock()
	l.asked++
	inbox = fmt.Sprint("_PUSH.", l.inbox, l.asked)
	l.mu.Unlock()
	sub := l.parts.Load().account.SubscribeWide(inbox, "", func(m *broker.Msg) {
		if !l.over.Load() {
			f(m)
		}
	})
	return inbox, sub.Close
}

// publish sends a message as a client of this server; false: nobody took it.
func (l *life) publish(subject, reply, header string, data []byte) bool {
	p := l.parts.Load()
	if p == nil || l.over.Load() {
		return false
	}
	var h []byte
	if header != "" {
		h = []byte("NATS/1.0\r\n" + header + "\r\n\r\n")
	}
	account := p.account
	if strings.HasPrefix(subject, "$JS.API.SERVER.") || strings.HasPrefix(subject, "$JS.API.META.") {
		account = p.system
	}
	var out broker.Batch
	defer out.Flush()
	return account.Publish(&out, subject, reply, h, data) > 0
}
