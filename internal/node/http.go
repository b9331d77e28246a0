package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
	"github.com/cleatkv/cleat/internal/sys/preauth"
)

// startMonitor begins to answer operators: those in the system account, and those who come by HTTP if there
// shall be a listener for them.
func (n *node) startMonitor() error {
	n.monitor = monitor.New(n.sources(), n.log.Logger)
	n.startSystem()
	c := n.cfg.Load()
	if !c.Monitor.Enabled() {
		return nil
	}
	scheme, port := "http", c.Monitor.Port
	if c.Monitor.HTTPSPort != 0 {
		scheme, port = "https", c.Monitor.HTTPSPort
	}
	l, err := n.listen(c.Monitor.Host, port)
	if err != nil && c.Monitor.Optional {
		n.log.Warn("Monitoring is disabled because its default port is unavailable; choose a port with -m", "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("can't listen to the monitor port: %w", err)
	}
	n.log.Info(fmt.Sprintf("Starting %s monitor on %s", scheme, server.Shown(c.Monitor.Host, l.Addr())))
	stopConsole := func() {}
	if n.console != nil && n.streams != nil && c.Monitor.Console != config.ConsoleOff {
		n.consoleGuard = &consoleGuard{front: n.front, cfg: n.cfg.Load, log: n.log.Logger}
		stopConsole = offerConsole(n.monitor, n.console, n.consoleGuard)
	}
	n.bound.monitor.set(l.Addr())
	if scheme == "https" {
		n.monitor.ServeTLS(l, withTLS(func() *tls.Config { return n.certificates.Load().monitor }))
	} else {
		n.monitor.Serve(l)
	}
	n.onStop(func() error {
		defer stopConsole() // The front end has closed the connections that came that way.
		return closeHTTP(n.monitor.Close)
	})
	n.ports.Monitoring = portURLs(scheme, l.Addr())
	return nil
}

// sources are what the monitor shows of this server.
func (n *node) sources() monitor.Sources {
	cfg := n.cfg.Load
	src := monitor.Sources{
		ServerID: n.front.ID(), ServerName: n.front.Name(), Start: n.start, Budget: n.broker.Budget,
		Config: n.reportedConfig, Loaded: func() time.Time { return *n.loaded.Load() },
		Clients:  clientStats{n.front, cfg, n},
		Accounts: accountStats{n.broker, n.front, cfg, n.accounts.signed, n.leaf},
		Health:   nodeHealth{n},
		Warnings: nodeHealth{n}.warnings, ReloadRejected: n.reloadRejected.Load,
		Leaves: n.leaf.stats,
	}
	if n.routes != nil {
		src.Routes = func() []monitor.Route { return routeStats(n.cluster, n.routes) }
	}
	if n.streams != nil {
		src.JetStream = streamStats{n.cluster, n.streams, cfg, &n.unconfigured}
		src.Raft = n.cluster.Stats
		src.Operations = n.streams.Operations
		src.BucketLoads = n.streams.BucketLoads
		src.Watches = n.streams.WatchStats
		src.Quotas = n.streams
	}
	return src
}

// symbolRequestMax bounds a list of addresses to resolve, because the response is buffered and grows with it.
const symbolRequestMax = 1 << 20

// startProfile opens the listener for Go profiles, if there shall be one.
func (n *node) startProfile() error {
	c := n.cfg.Load()
	if c.ProfPort == 0 {
		return nil
	}
	l, err := n.listen(c.Host, c.ProfPort)
	if err != nil {
		return fmt.Errorf("can't listen to the profiling port: %w", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.Handle("/debug/pprof/symbol", http.MaxBytesHandler(http.HandlerFunc(pprof.Symbol), symbolRequestMax))
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	s := preauth.NewHTTPServer(preauth.HTTPOptions{Port: "profiling", Handler: mux, Logger: n.log.Logger})
	done := n.serveHTTP(s, l, "Profiling listener failed")
	n.log.Info(fmt.Sprintf("profiling port: %d", listenPort(l.Addr())))
	n.onStop(func() error {
		err := s.Close()
		<-done
		return err
	})
	n.ports.Profile = portURLs("http", l.Addr())
	return nil
}

// withTLS returns a function that adds TLS to a listener. now is called for each connection.
func withTLS(now func() *tls.Config) func(net.Listener) net.Listener {
	return func(l net.Listener) net.Listener { return secureListener{l, now} }
}

// listen opens a TCP port; config.PortRandom is any free one.
func (n *node) listen(host string, port int) (net.Listener, error) {
	if port == config.PortRandom {
		port = 0
	}
	return n.world.ListenOn(net.JoinHostPort(host, strconv.Itoa(port)))
}

// closeHTTP closes a listener and cuts off requests that take too long.
func closeHTTP(closeIt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := closeIt(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// serveHTTP serves a listener in the background, and logs the message failure if that fails. done is closed once s is closed.
func (n *node) serveHTTP(s *preauth.HTTPServer, l net.Listener, failure string) (done chan struct{}) {
	done = make(chan struct{})
	go func() {
		defer close(done)
		if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			n.log.Error(failure, "error", err)
		}
	}()
	return done
}
