// Package embedded runs a real cleat server inside a Go program, mainly for tests.
//
//	server, err := embedded.Start()
//	if err != nil {
//		t.Fatal(err)
//	}
//	defer server.Close()
//	nc, err := nats.Connect(server.URL())
//
// The server handles no signals and writes no log. Several servers can run in one process.
package embedded

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/node"
)

// Option configures Start.
type Option func(*settings)

type settings struct{ dir, config string }

// WithDir keeps the data in dir, where it survives Close. It overrides store_dir in the configuration. Without either,
// the data is in a temporary directory that Close removes.
func WithDir(dir string) Option { return func(s *settings) { s.dir = dir } }

// WithConfig supplies the text of a configuration file. JetStream is always enabled, and the logging settings have no
// effect.
func WithConfig(text string) Option { return func(s *settings) { s.config = text } }

// Server is a running server.
type Server struct {
	url     string
	stop    context.CancelFunc
	stopped chan struct{}
	err     error // set before stopped is closed
}

// Start starts a server and returns when it accepts clients. Unless the configuration says otherwise, it listens on a
// free port of 127.0.0.1.
func Start(options ...Option) (*Server, error) {
	if runtime.GOOS == "windows" {
		return nil, errors.New("embedded: the server does not run on Windows")
	}
	var set settings
	for _, option := range options {
		option(&set)
	}
	scratch, err := os.MkdirTemp("", "cleat-embedded-")
	if err != nil {
		return nil, fmt.Errorf("embedded: %w", err)
	}
	o, err := set.load(scratch)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("embedded: invalid configuration: %w", err), os.RemoveAll(scratch))
	}
	ready := make(chan string, 1)
	o.Ready = func(p node.Ports) { ready <- p.Nats[0] }
	ctx, stop := context.WithCancel(context.Background())
	s := &Server{stop: stop, stopped: make(chan struct{})}
	go func() {
		defer close(s.stopped)
		s.err = errors.Join(node.Run(ctx, o), os.RemoveAll(scratch))
	}()
	select {
	case s.url = <-ready:
		return s, nil
	case <-s.stopped:
		stop()
		return nil, fmt.Errorf("embedded: cannot start the server: %w", s.err)
	}
}

// load writes the configuration to a file in scratch, which lets the server reload it, and reads it.
func (s *settings) load(scratch string) (node.Options, error) {
	file := filepath.Join(scratch, "server.conf")
	text := s.config
	if strings.TrimSpace(text) == "" { // An empty file is an error, and without a file the server opens a monitoring port.
		text = "jetstream: enabled"
	}
	if err := os.WriteFile(file, []byte(text+"\n"), 0o600); err != nil {
		return node.Options{}, err
	}
	args := []string{"-c", file, "-js"}
	if s.dir != "" {
		args = append(args, "-sd", s.dir)
	}
	flags, err := config.ParseFlags("cleat", args)
	if err != nil {
		return node.Options{}, err
	}
	flags.Defaults = config.Defaults{Host: "127.0.0.1", Port: config.PortRandom, StoreDir: filepath.Join(scratch, "data")}
	c, err := config.Load(flags)
	if err != nil {
		return node.Options{}, err
	}
	if len(c.Misuses) > 0 { // There is no log to report them in.
		return node.Options{}, errors.New(strings.Join(c.Misuses, "\n"))
	}
	return node.Options{Flags: flags, Config: c, Log: node.Log{Logger: slog.New(slog.DiscardHandler)}}, nil
}

// URL returns the address for clients, such as nats://127.0.0.1:41234.
func (s *Server) URL() string { return s.url }

// Close stops the server and waits for it. It returns the error that stopped the server earlier, if there was one. It
// is safe to call more than once.
func (s *Server) Close() error {
	s.stop()
	<-s.stopped
	return s.err
}
