// Package dev runs a development cluster on this host, with a process for each server. Other commands of the same user
// can kill, pause, isolate and restore its servers. See ADR 108.
package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/sys/child"
)

const (
	readyTimeout = 30 * time.Second // for all servers together
	stopTimeout  = 15 * time.Second // longer than a server waits for its clients
	pollInterval = 50 * time.Millisecond
)

// DefaultDir is the directory of a cluster unless the user names another.
var DefaultDir = filepath.Join("cleat-data", "dev")

// Options describe a cluster.
type Options struct {
	Dir     string
	Servers int    // 0 means the existing ones, or three
	Port    int    // the first client port to try for a new server
	Self    string // this program's name in suggested commands
	Out     io.Writer
}

// cluster and its servers belong to the goroutine of Run.
type cluster struct {
	Options
	servers      []*server
	network      *network
	noPartitions error // why the servers are not behind the network
	defaultTaken bool  // another program has the port that clients use by default
	exits        chan exit
	requests     chan request
}

// exit is the end of a child process.
type exit struct {
	server *server
	err    error
}

// Run starts a cluster, and stops it after an interrupt.
func Run(o Options) error {
	lock, err := lockDir(o.Dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	servers, err := layout(o.Dir, o.Servers, o.Port)
	if err != nil {
		return err
	}
	for _, s := range servers {
		if err := s.findData(cli.Stderr); err != nil {
			return err
		}
	}
	c := &cluster{Options: o, servers: servers, network: newNetwork(), defaultTaken: !portFree(ClientPort),
		exits: make(chan exit, len(servers)), requests: make(chan request)}
	stopControl, err := serveControl(o.Dir, c.requests)
	if err != nil {
		return err
	}
	// Linux ends a child when the thread that started it exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	ctx, stopSignals := signal.NotifyContext(context.Background(), child.StopSignals...)
	fmt.Fprintf(c.Out, "Starting %d servers ...\n", len(servers))
	err = c.start(ctx)
	if err == nil {
		c.welcome()
		err = c.supervise(ctx)
	}
	stopControl()
	err = errors.Join(err, endDetour(servers))
	stopSignals() // A second interrupt kills this process, and on Linux the servers with it.
	fmt.Fprintf(c.Out, "\nStopping ...\n")
	return errors.Join(err, c.stop())
}

// start starts every server and returns when each serves streams.
func (c *cluster) start(ctx context.Context) error {
	c.noPartitions = errors.New("the cluster has only one server")
	if len(c.servers) > 1 {
		c.noPartitions = detour(c.servers)
	}
	if c.noPartitions != nil {
		if err := endDetour(c.servers); err != nil {
			return err
		}
	}
	for _, s := range c.servers {
		if err := c.launch(s); err != nil {
			return err
		}
	}
	deadline := time.Now().Add(readyTimeout)
	for _, s := range c.servers {
		for !s.ready(ctx) {
			select {
			case <-ctx.Done():
				return cli.ErrInterrupted
			case e := <-c.exits:
				e.server.child = nil
				return fmt.Errorf("server %s exited before it was ready (%s); its log ends with:\n%s", e.server.name, e.cause(), e.server.logTail())
			case <-time.After(pollInterval):
			}
			if time.Now().After(deadline) {
				return fmt.Errorf("server %s is not ready after %s; its log ends with:\n%s", s.name, readyTimeout, s.logTail())
			}
		}
	}
	return nil
}

func (c *cluster) launch(s *server) error {
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the path of the cleat executable: %w", err)
	}
	log, err := os.OpenFile(s.log(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return fmt.Errorf("open the log of server %s: %w", s.name, err)
	}
	defer log.Close() // The process has its own copy.
	cmd := exec.Command(exe, "server", "-c", s.config())
	cmd.Stdout, cmd.Stderr = log, log
	child.Detach(cmd)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start server %s: %w", s.name, err)
	}
	s.child, s.killed = cmd.Process, false
	go func() { c.exits <- exit{s, cmd.Wait()} }() // Ends with the process, which stop waits for.
	return c.setProxy(s, true)
}

// setProxy opens or closes a server's configured route port. It must be closed while the server is down, because peers
// fail over sooner if their connections are refused.
func (c *cluster) setProxy(s *server, open bool) (err error) {
	switch {
	case open && s.proxy == nil && s.hidden != 0:
		s.proxy, err = c.network.listen(address(s.route), s.peerName, address(s.hidden))
	case !open && s.proxy != nil:
		err = s.proxy.Close()
		s.proxy = nil
	}
	return err
}

func (c *cluster) welcome() {
	var urls []string
	fmt.Fprintf(c.Out, "\nA cluster of %d servers is running:\n\n", len(c.servers))
	for _, s := range c.servers {
		urls = append(urls, s.url())
		fmt.Fprintf(c.Out, "  %s  %s  %s  pid %d  %s\n", s.name, s.url(), s.monitor(), s.pid(), s.log())
	}
	replicas := 1
	if len(c.servers) >= 3 {
		replicas = 3
	}
	if c.defaultTaken {
		fmt.Fprintf(c.Out, "\nAnother server uses the default port %d, so clients must name this cluster explicitly.\n", ClientPort)
	}
	fmt.Fprintf(c.Out, `
Clients can connect to any of them. Try this in another terminal:

  export NATS_URL=%s
  %s kv add my_kv_store --replicas %d
  %[2]s kv put my_kv_store greeting "hello world"
  %[2]s cluster status --user %[4]s --password %[4]s

Ctrl-C stops all of them and keeps their data.
You can kill, pause, isolate and restore each server, as in: %[5]s
`, strings.Join(urls, ","), c.Self, replicas, operator, c.command(Pause, c.servers[0]))
}

// command returns the command line that applies an action to a server of this cluster.
func (c *cluster) command(action Action, s *server) string {
	line := fmt.Sprintf("%s dev %s %s", c.Self, action, s.name)
	if c.Dir != DefaultDir {
		line += " --dir " + cli.Words(c.Dir)
	}
	return line
}

// supervise serves requests and follows the servers, including those that the user restarts by hand. It fails when no
// server runs and none awaits Restore.
func (c *cluster) supervise(ctx context.Context) error {
	for slices.ContainsFunc(c.servers, func(s *server) bool { return s.killed || s.pid() != 0 }) {
		select {
		case <-ctx.Done():
			return nil
		case e := <-c.exits:
			c.report(e)
		case r := <-c.requests:
			r.reply <- c.handle(r)
		case <-time.After(pollInterval):
		}
		for _, s := range c.servers {
			_ = c.setProxy(s, s.pid() != 0) // If the port is in use, the next turn tries again.
		}
	}
	return errors.New("all servers have exited")
}

func (c *cluster) report(e exit) {
	e.server.child = nil
	restart := c.Self + " server -c " + cli.Words(e.server.config())
	if e.server.killed {
		restart = c.command(Restore, e.server)
	}
	fmt.Fprintf(c.Out, "\nServer %s has ended (%s). To start it again: %s\n", e.server.name, e.cause(), restart)
}

func (e exit) cause() string {
	if e.err == nil {
		return "stopped"
	}
	return e.err.Error()
}

// stop ends all faults, the child processes and the network.
func (c *cluster) stop() error {
	for _, s := range c.servers {
		c.setIsolated(s, false)
		_ = s.signal(resumeSignal) // It may have exited.
		if s.child != nil {
			_ = child.Terminate(s.child)
		} else if s.proxy != nil {
			fmt.Fprintf(c.Out, "Server %s was started by hand and keeps running. Other servers cannot reach it until you restart it.\n", s.name)
		}
	}
	err := c.awaitChildren()
	for _, s := range c.servers {
		err = errors.Join(err, c.setProxy(s, false))
	}
	c.network.close()
	return err
}

// awaitChildren waits for the child processes to exit, and kills those that take too long.
func (c *cluster) awaitChildren() error {
	late := time.After(stopTimeout)
	var errs []error
	for slices.ContainsFunc(c.servers, func(s *server) bool { return s.child != nil }) {
		select {
		case e := <-c.exits:
			e.server.child = nil
			if e.err != nil {
				errs = append(errs, fmt.Errorf("server %s: %w; see %s", e.server.name, e.err, e.server.log()))
			}
		case <-late:
			for _, s := range c.servers {
				if s.child != nil {
					errs = append(errs, fmt.Errorf("server %s did not stop within %s and was killed", s.name, stopTimeout))
					_ = s.child.Kill()
				}
			}
		}
	}
	return errors.Join(errs...)
}
