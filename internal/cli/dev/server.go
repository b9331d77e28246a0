package dev

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
)

// server is one server of a cluster. Its configuration file is its only permanent record, and the user may edit it.
type server struct {
	name, dir string

	// From the configuration.
	peerName, data      string
	client, route, http int

	hidden int          // the port on which it listens for its peers behind the proxy; 0 without a proxy
	proxy  net.Listener // on the route port, while the server runs
	child  *os.Process  // nil if the server is down, or was started by hand

	killed, isolated bool
	paused           int // the id of the process that was paused
}

func address(port int) string { return net.JoinHostPort(Host, strconv.Itoa(port)) }

func (s *server) config() string  { return filepath.Join(s.dir, "server.conf") }
func (s *server) log() string     { return filepath.Join(s.dir, "server.log") }
func (s *server) url() string     { return "nats://" + address(s.client) }
func (s *server) monitor() string { return "http://" + address(s.http) }

// pid returns the id of the server's process, or 0. A server that was started by hand is found by its data directory's lock.
func (s *server) pid() int {
	if s.child != nil {
		return s.child.Pid
	}
	pid, _ := lockHolder(filepath.Join(s.data, "lock")) // The user may have deleted the data.
	return pid
}

func (s *server) signal(sig os.Signal) error {
	if s.child != nil {
		return s.child.Signal(sig)
	}
	pid := s.pid()
	if pid == 0 {
		return errors.New("it is not running")
	}
	p, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	return errors.Join(p.Signal(sig), p.Release())
}

// ready reports whether the server answers requests about streams. If the user has added accounts, a client without a
// login cannot ask, so the health check decides. Without a monitoring port, the refusal must do as a sign of life.
func (s *server) ready(ctx context.Context) bool {
	healthy := func() bool {
		return s.http <= 0 || expectation{URL: s.monitor() + "/healthz?js-meta-only=true", Healthy: true}.met(ctx)
	}
	nc, err := nats.Connect(s.url(), nats.Timeout(time.Second), nats.NoReconnect(), nats.IgnoreDiscoveredServers())
	if err != nil {
		return errors.Is(err, nats.ErrAuthorization) && healthy()
	}
	defer nc.Close()
	m, err := nc.Request("$JS.API.INFO", nil, time.Second)
	if err == nil && !strings.Contains(string(m.Data), `"error"`) {
		return true
	}
	// Its account may lack JetStream, or its user the permission.
	excluded := errors.Is(nc.LastError(), nats.ErrPermissionViolation) ||
		err == nil && natskv.HasCode(natskv.DecodeReply(m.Data, nil), jetstream.JSErrCodeJetStreamNotEnabledForAccount)
	return excluded && healthy()
}

func (s *server) logTail() string {
	const lines = 10
	b, err := os.ReadFile(s.log())
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
	return "  " + strings.Join(all[max(0, len(all)-lines):], "\n  ")
}
