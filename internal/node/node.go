// Package node is a whole server: its parts, made from one configuration, started in order and stopped in
// the reverse order. It leaves to its caller what belongs to a process: flags, the log's files, signals, memory.
//
// The command and the simulator of whole clusters run the same server. The command lets it live on the machine; a
// test may give it a world of its own, all of it or parts, and put several servers into one process:
//
//	f, err := config.ParseFlags("cleat", []string{"-c", "a.conf"})
//	...
//	c, err := config.Load(f)
//	...
//	err = node.Run(ctx, node.Options{
//		Flags: f, Config: c, Log: node.Log{Logger: logger},
//		World: node.World{FS: disk, ListenOn: host.Listen, Dial: host.Dial, WallClock: host.Now},
//	})
//
// With files and network passed in it waits for nothing outside of the process, so that it lives in a bubble of
// testing/synctest, too. Run returns when the server has stopped, with the reason if nobody asked it to. To kill it,
// take disk and network away first: what it does from then on reaches nobody.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/auth/callout"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/routes"
	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/monitor/system"
	"github.com/cleatkv/cleat/internal/server"
	"github.com/cleatkv/cleat/internal/sys/descriptors"
)

// stopTimeout is how long clients and requests under way may take when the server stops. Service
// managers and container runtimes kill after ten seconds or more.
const stopTimeout = 5 * time.Second

// Options say which server it is to be.
type Options struct {
	Flags   *config.Flags  // to read the configuration again
	Config  *config.Config // what came of them
	Log     Log
	Signals <-chan os.Signal // what the operator wants; nil: nothing
	Ready   func(Ports)      // is called once with the server's addresses; may be nil
	Console http.Handler     // the pages of the web console, below /console/; nil: there is none
	Check   system.Checker   // answers monitor.CheckSubject; nil: nothing does

	World
}

// World is what a server finds around itself. What is nil is that of the machine.
type World struct {
	FS        vfs.FS       // of the data; paths begin with the store_dir of the configuration
	WallClock func() int64 // in Unix nanoseconds; it may be wrong and may step

	LeaseClock func() time.Duration // see cluster.Options

	// The network for clients, other servers and monitoring. The address of a listener has to be a *net.TCPAddr. An error
	// of ECONNREFUSED says that nobody listens there.
	ListenOn func(address string) (net.Listener, error)
	peersOn  func(address string) (net.Listener, error) // the same for other servers
	Dial     func(ctx context.Context, address string) (net.Conn, error)
	Resolve  func(ctx context.Context, host string) ([]netip.Addr, error) // of routes; if only Dial is set, it resolves names

	// LogKept is how many log entries stay for replicas that are late; 0: as many as suit production. With few, a world
	// that lives for a minute only has whole states sent, too.
	LogKept uint64

	ShardsPerAccount int // see cluster.Options
	SweepSpeedup     int // see cluster.Options

	// Supervised makes Run return cluster.ErrRestart instead of restarting the server itself.
	Supervised bool

	// Opened is called with the parts once clients can connect, for those who look inside; it must not block.
	Opened func(*broker.Broker, *cluster.Cluster)
}

// Log is where a server writes what happens, and how that follows the operator's wishes.
type Log struct {
	*slog.Logger
	SetLevel func(config.Log) // the configuration was read again; nil: nothing follows from that
	Reopen   func() error     // somebody has moved the log file away; nil: there is none
}

// node is a server: its parts, in the order in which they start.
type node struct {
	world   World
	console http.Handler
	check   system.Checker
	flags   *config.Flags
	cfg     atomic.Pointer[config.Config] // replaced as a whole when the file is read again
	loaded  atomic.Pointer[time.Time]     // when cfg was read
	log     Log
	start   time.Time
	signals <-chan os.Signal
	ready   func(Ports)
	fatal   chan error    // a part cannot go on
	left    chan struct{} // closed when lame duck mode has ended

	reloadRejected atomic.Bool // the last reload failed
	certificates   atomic.Pointer[certificates]
	routeTrials    chan struct{} // a semaphore; see checkRouteCertificate

	broker   *broker.Broker
	front    *server.Server
	accounts *accounts
	data     *dataDir // nil without JetStream
	callout  *callout.Service
	streams  *jetstream.Service // nil without JetStream
	cluster  *cluster.Cluster   // nil without JetStream and without other servers
	routes   *routes.Routes     // nil on a single server
	serving  chan struct{}      // closed when streams are served, or the server stops before
	monitor  *monitor.Monitor
	system   *system.Service
	leaf     *leafNodes
	reloads  chan chan error // requests to read the configuration again
	ports    Ports
	bound    boundPorts

	reviews      grantReviews
	unconfigured unconfiguredAccounts
	consoleGuard *consoleGuard // nil if the console is not served

	served   atomic.Bool    // the JetStream API is served
	leaving  atomic.Bool    // lame duck mode has begun
	stopping atomic.Bool    // the shutdown has begun, but health checks are still answered
	stops    []func() error // how to stop what has started, in the order of starting
}

// Run runs a server until a signal, the end of ctx or a part that cannot go on ends it.
func Run(ctx context.Context, o Options) error {
	if o.Log.SetLevel == nil {
		o.Log.SetLevel = func(config.Log) {}
	}
	if o.Log.Reopen == nil {
		o.Log.Reopen = func() error { return nil }
	}
	if o.ListenOn == nil {
		o.ListenOn = func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	}
	guard := descriptors.NewGuard(o.Log.Logger)
	o.ListenOn, o.peersOn = guard.Clients(o.ListenOn), guard.Peers(o.ListenOn)
	for {
		n := &node{
			world: o.World, console: o.Console, check: o.Check, flags: o.Flags, log: o.Log, start: time.Now(),
			serving: make(chan struct{}), signals: o.Signals, ready: o.Ready, fatal: make(chan error, 1), left: make(chan struct{}),
			reloads: make(chan chan error), routeTrials: make(chan struct{}, routeTrialsMax),
		}
		n.configure(o.Config)
		err := n.run(ctx)
		if !errors.Is(err, cluster.ErrRestart) || errors.Is(err, cluster.ErrDiskStalled) || o.Supervised || n.leaving.Load() || ctx.Err() != nil {
			return err
		}
		n.log.Warn("Restarting the server", "reason", err.Error())
		o.Config, o.Ready = n.cfg.Load(), nil
	}
}

func (n *node) configure(c *config.Config) {
	now := time.Now()
	n.cfg.Store(c)
	n.loaded.Store(&now)
}

// run is the life of a server. Whatever was started when a step fails is stopped again.
func (n *node) run(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, n.stop()) }()
	for _, step := range []func() error{
		n.writePidFile,
		n.makeFront,
		n.makeStreams,
		n.startAccounts,
		n.startMonitor, // First of all listeners: it tells how far the start has come.
		n.startProfile,
		n.startStreams,
		n.watchExclusion,
		n.watchUnconfigured,
		n.reviewGrants,
		func() error { return n.leaf.start() },
		n.startWebSocket, // Late: a client that can connect must find everything.
		n.startClients,   // Stops first of all, for the clients that came by WebSocket too.
		n.startHTTPAPI,
		n.advertise,
		n.writePortsFile,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	n.log.Info("Server is ready")
	if n.ready != nil {
		n.ready(n.ports)
	}
	if n.world.Opened != nil {
		n.world.Opened(n.broker, n.cluster)
	}
	return n.wait(ctx)
}

// onStop notes how to undo the step that just succeeded.
func (n *node) onStop(f func() error) { n.stops = append(n.stops, f) }

// fail stops the server because a part cannot go on. Any goroutine may call it.
func (n *node) fail(err error) {
	select {
	case n.fatal <- err:
	default: // The server is stopping for another reason already.
	}
}

func (n *node) writePidFile() error {
	path := n.cfg.Load().PidFile
	if path == "" {
		return nil
	}
	n.onStop(func() error { return removeFile(path) })
	return writePid(path)
}

// makeFront makes the client front end and says who this server is. Clients come later.
func (n *node) makeFront() error {
	c := n.cfg.Load()
	n.broker = broker.New()
	n.broker.Guard = authz.Guard{Domain: c.JetStream.Domain, Users: n.lookUpUser, Forwards: n.forwardsAPI, Stores: n.stores, Copies: copiers{n}}
	n.broker.Classifier = delivery.Classifier{}
	n.broker.SetBudget(budget.Divide(debug.SetMemoryLimit(-1)))
	n.broker.Granted = n.reviews.login
	n.broker.Logger = n.log.Logger
	if c.SystemAccount != "" {
		n.broker.SetSystem(c.SystemAccount)
	}
	certs, err := loadCertificates(c, n.log.Logger, n.fail)
	if err != nil {
		return err
	}
	n.certificates.Store(certs)
	n.onStop(func() error { n.certificates.Load().stapler.Close(); return nil })
	op, err := newOperator(c, certs, n.log.Logger)
	if err != nil {
		return err
	}
	id, err := n.makeCallout()
	if err != nil {
		return err
	}
	o, err := frontOptions(c, certs.clients, op.trusted(), n.callout.Ask, n.log.Logger)
	if err != nil {
		return err
	}
	o.ID = id
	o.ListenOn = n.world.ListenOn
	if n.front, err = server.New(o, n.broker); err != nil {
		return err
	}
	n.accounts = &accounts{cfg: n.cfg.Load, broker: n.broker, front: n.front, log: n.log.Logger}
	n.accounts.operator.Store(op)
	n.broker.HasQuota = n.accounts.hasQuota
	if err := n.accounts.connect(c); err != nil {
		return err
	}
	n.leaf = newLeafNodes(n, c)
	n.banner(c)
	return nil
}

// banner is the beginning of the log. Scripts look for some of its words.
func (n *node) banner(c *config.Config) {
	n.log.Info("Starting cleat")
	n.log.Info("  Version:  " + config.Version + " (NATS " + config.ProtocolVersion + ")")
	n.log.Info("  Git:      [" + cmp.Or(config.Commit, "not set") + "]")
	if config.Date != "" {
		n.log.Info("  Date:     " + config.Date)
	}
	if c.Cluster.Enabled() {
		n.log.Info("  Cluster:  " + c.Cluster.Name)
	}
	n.log.Info("  Name:     " + n.front.Name())
	n.log.Info("  ID:       " + n.front.ID())
	if c.File != "" {
		n.log.Info(fmt.Sprintf("Using configuration file: %s (%s)", c.File, c.Digest))
	}
	n.complain(c)
	switch {
	case c.LoopbackOnly && n.flags.ImageVolume != "":
		n.log.Warn("Accepting local connections only, as this data directory's server did before version 0.8, so published ports "+
			"do not work; to accept remote clients, use --user and --pass, or -a 0.0.0.0", "dir", c.JetStream.StoreDir)
	case c.LoopbackOnly:
		n.log.Info("Accepting local connections only, because there is no configuration file and no authentication; to accept remote clients, use -a 0.0.0.0")
	}
	if open := exposedListeners(c); len(open) > 0 {
		n.log.Warn("No users are configured, so anyone who can connect can read and change all data without authentication; "+
			"add users, or listen on 127.0.0.1", "listen", strings.Join(open, ","))
	}
	if !c.JetStream.Enabled {
		n.log.Warn("JetStream is disabled, so buckets are unavailable; to enable it, use -js or set jetstream: enabled in the configuration file")
	}
}

// complain logs what a configuration says in vain or in a doubtful way.
func (n *node) complain(c *config.Config) {
	for _, warning := range slices.Concat(c.Misuses, c.Hazards, Warnings(c)) {
		n.log.Warn(warning)
	}
}

func (n *node) startAccounts() error {
	n.accounts.start()
	n.onStop(n.accounts.close)
	return nil
}

// startClients opens the listener.
func (n *node) startClients() error {
	if err := n.front.Start(); errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("%w: is another server running? Stop it, or choose another port with -p", err)
	} else if err != nil {
		return err
	}
	n.onStop(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
		defer cancel()
		n.system.Stopping()
		n.handOver(ctx)
		if n.streams != nil {
			n.streams.Drain()
		}
		if err := n.front.Shutdown(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		return nil // Those who took too long were cut off.
	})
	c := n.cfg.Load()
	if c.TLS != nil {
		n.log.Info("TLS required for client connections")
	}
	n.ports.Nats = portURLs(map[bool]string{false: "nats", true: "tls"}[c.TLS != nil], n.front.Addr())
	return nil
}

func (n *node) writePortsFile() error {
	path := portsPath(n.cfg.Load().PortsFileDir)
	if path == "" {
		return nil
	}
	n.onStop(func() error { return removeFile(path) })
	return n.ports.write(path)
}

// wait answers signals until one of them, or a part that cannot go on, ends the server.
func (n *node) wait(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-n.fatal:
			return err
		case <-n.left:
			return nil
		case done := <-n.reloads:
			done <- n.reload()
		case sig := <-n.signals:
			n.log.Info(fmt.Sprintf("Trapped %q signal", sig))
			if n.act(ctx, meaning(sig)) {
				return nil
			}
		}
	}
}

// action is what a signal asks for.
type action int

const (
	actInterrupt action = iota // stop
	actTerminate               // stop, unless already leaving
	actReload
	actReopen
	actLameDuck
)

// act does what a signal asks for and reports whether it is to stop.
func (n *node) act(ctx context.Context, a action) (stop bool) {
	switch a {
	case actInterrupt:
		return true
	case actTerminate:
		return !n.leaving.Load()
	case actReload:
		_ = n.reload() // It logs the error, and a signal has no reply.
	case actReopen:
		if err := n.log.Reopen(); err != nil {
			n.log.Error("Failed to reopen the log file", "error", err)
			return false
		}
		n.log.Info("File log re-opened")
	case actLameDuck:
		n.leave(ctx)
	}
	return false
}

// handOver lets other servers lead what this one does, before its clients go there.
func (n *node) handOver(ctx context.Context) {
	if n.streams == nil || !n.cluster.Clustered() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, cluster.HandOverTimeout)
	defer cancel()
	n.cluster.HandOver(ctx)
}

// leave begins lame duck mode: clients are asked to go elsewhere, and the server stops when all have
// gone.
func (n *node) leave(ctx context.Context) {
	if n.leaving.Swap(true) {
		return
	}
	go func() {
		defer close(n.left)
		n.system.Leaving()
		n.handOver(ctx)
		if err := n.front.LameDuck(ctx); err != nil && !errors.Is(err, context.Canceled) {
			n.log.Error("Lame duck mode failed", "error", err)
		}
	}()
	n.onStop(func() error { <-n.left; return nil })
}
