// Package process runs the server under test the way a user runs it: as a process of its own,
// with a configuration file, a port and a directory.
//
// It owns starting, stopping, killing and restarting that process and nothing else; what is
// asked of the server is the business of the tests above. Nothing here imports the server: the
// black-box suites must see what any client sees.
//
// The command is taken from the environment variable CLEAT_COMPAT_SERVER, for example
// "bin/cleat server", or "nats-server" to hold a suite against the reference. Without it cleat is
// built from this tree.
package process

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/port"
)

const (
	startTimeout = time.Minute
	stopTimeout  = 20 * time.Second
)

// Server is one server process, its address and its directory. The address and the directory
// survive restarts. A Server belongs to one goroutine; its fields may be read by any.
type Server struct {
	*Program // the latest process; its log includes the earlier ones

	Name string
	Addr string // host:port of the client listener
	HTTP string // host:port of the monitoring listener
	API  string // host:port of the HTTP API, with the Generated profile
	Dir  string // configuration, data and log

	// Command is what Launch runs, before the arguments that name the configuration; nil for
	// what the function Command says.
	Command []string

	flags []string
	env   []string    // added to the environment
	tls   *tls.Config // for clients, with the Generated profile
}

// New starts a server with an empty directory. extra is added to the configuration file as it
// is. The server is stopped, and its log shown if the test failed, when the test ends.
func New(t testing.TB, extra string) *Server {
	t.Helper()
	s, err := Open(t.TempDir(), extra)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.Kill()
		if t.Failed() {
			t.Logf("server log, last lines:\n%s", s.LogTail(40))
		}
	})
	return s
}

// Open is New without a test: the caller calls Close.
func Open(dir, extra string) (*Server, error) {
	return OpenCommand(dir, extra, nil)
}

// OpenCommand is Open for a server that something else runs: the words of a command line in which
// the server's own are the last.
func OpenCommand(dir, extra string, command []string) (*Server, error) {
	s := &Server{Dir: dir, Command: command}
	var err error
	if s.Addr, err = port.Address(); err != nil {
		return nil, err
	}
	if s.HTTP, err = port.Address(); err != nil {
		return nil, err
	}
	host, number, _ := net.SplitHostPort(s.Addr)
	text := fmt.Sprintf("server_name: compat\nhost: %s\nport: %s\nhttp: %q\njetstream {\n  store_dir: %q\n}\n%s\n",
		host, number, s.HTTP, filepath.Join(dir, "data"), extra)
	if err := os.WriteFile(s.config(), []byte(text), 0o644); err != nil {
		return nil, err
	}
	if err := s.Start(); err != nil {
		return nil, fmt.Errorf("%w; log:\n%s", err, s.LogTail(40))
	}
	return s, nil
}

// Start runs the process and returns once JetStream answers. It is for a server that was stopped
// or killed; New and Open have started theirs.
func (s *Server) Start() error {
	if err := s.Launch(); err != nil {
		return err
	}
	if err := s.Poll(startTimeout, s.ask); err != nil {
		s.Kill()
		return err
	}
	return nil
}

// Launch runs the process and does not wait for it to be ready.
func (s *Server) Launch() error {
	command := s.Command
	if command == nil {
		var err error
		if command, err = Command(); err != nil {
			return err
		}
	}
	cmd := exec.Command(command[0], slices.Concat(command[1:], []string{"-c", s.config()}, s.flags)...)
	cmd.Dir = s.Dir
	cmd.Env = append(cmd.Environ(), s.env...)
	p, err := Spawn(cmd, filepath.Join(s.Dir, "server.log"))
	if err == nil {
		s.Program = p
	}
	return err
}

// Kill kills the latest process. Unlike a promoted method, it also does so when deferred across a restart.
func (s *Server) Kill() { s.Program.Kill() }

// Stop asks the process to end, as an init system does, and reports a process that does not or
// that ends with an error.
func (s *Server) Stop() error { return s.end(syscall.SIGTERM, stopTimeout) }

// Leave asks the process to end when all clients have gone elsewhere, and waits for that.
func (s *Server) Leave(within time.Duration) error { return s.end(syscall.SIGUSR2, within) }

func (s *Server) end(sig syscall.Signal, within time.Duration) error {
	if err := s.cmd.Process.Signal(sig); err != nil {
		return err
	}
	select {
	case <-s.Done():
	case <-time.After(within):
		s.Kill()
		return fmt.Errorf("process: still running %s after SIGTERM", stopTimeout)
	}
	// The reference exits with 1 on SIGTERM; a status says nothing that the two share. A signal
	// does: it means that the process crashed on its way out.
	if status, ok := s.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return fmt.Errorf("process: ended by signal %s", status.Signal())
	}
	return nil
}

// Close kills the process.
func (s *Server) Close() error {
	s.Kill()
	return nil
}

// Restart stops the process, as an operator does, and starts it again on the same data.
func (s *Server) Restart() error {
	if err := s.Stop(); err != nil {
		return err
	}
	return s.Start()
}

// Data returns the data directory.
func (s *Server) Data() string { return filepath.Join(s.Dir, "data") }

// URL is the address that clients connect to.
func (s *Server) URL() string {
	if s.tls != nil {
		return "tls://" + s.Addr
	}
	return "nats://" + s.Addr
}

// Dial is Connect without a test. With the Generated profile it logs in as App, unless options name another user.
func (s *Server) Dial(options ...nats.Option) (*nats.Conn, error) {
	defaults := []nats.Option{nats.MaxReconnects(0), nats.Timeout(20 * time.Second)}
	if s.tls != nil {
		defaults = append(defaults, nats.Secure(s.tls.Clone()), nats.UserInfo(App, Password))
	}
	return nats.Connect(s.URL(), append(defaults, options...)...)
}

// Connect connects a client that gives up rather than reconnects, unless options say otherwise.
func (s *Server) Connect(t testing.TB, options ...nats.Option) *nats.Conn {
	t.Helper()
	nc, err := s.Dial(options...)
	if err != nil {
		t.Fatalf("connect: %v", err)
	}
	t.Cleanup(nc.Close)
	return nc
}

func (s *Server) config() string { return filepath.Join(s.Dir, "server.conf") }

// ask returns an error unless a client gets an answer from JetStream.
func (s *Server) ask() error {
	nc, err := s.Dial(nats.Timeout(5 * time.Second))
	if errors.Is(err, nats.ErrAuthorization) || refusesPlain(err) {
		return nil // Strangers are refused: it is up for those who belong.
	}
	if err != nil {
		return err
	}
	defer nc.Close()
	if _, err = nc.Request("$JS.API.INFO", nil, time.Second); errors.Is(nc.LastError(), nats.ErrPermissionViolation) {
		return nil
	}
	return err
}

// refusesPlain reports whether a server is up that wants to be shown a certificate, or has one that a stranger does not
// trust.
func refusesPlain(err error) bool {
	_, alert := errors.AsType[tls.AlertError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return alert || untrusted
}

// Command is the server under test, as words: a program and its first arguments.
var Command = sync.OnceValues(func() ([]string, error) {
	if words := strings.Fields(os.Getenv("CLEAT_COMPAT_SERVER")); len(words) > 0 {
		if !strings.Contains(words[0], "/") {
			return words, nil
		}
		if !filepath.IsAbs(words[0]) { // Relative to the module, not to the test that happens to run.
			root, err := Root()
			if err != nil {
				return nil, err
			}
			words[0] = filepath.Join(root, words[0])
		}
		return words, nil
	}
	path, err := Build()
	return []string{path, "server"}, err
})

// Build builds cleat from this tree and returns its path.
var Build = sync.OnceValues(func() (string, error) { return build("cleat", "./cmd/cleat") })

// Reference is the nats-server of the version in go.mod, built here, as a command.
var Reference = sync.OnceValues(func() ([]string, error) {
	path, err := build("nats-server", "github.com/nats-io/nats-server/v2")
	return []string{path}, err
})

// build builds a program. Tests of other packages may build it at the same time: each moves its finished file into place, and
// who runs the old one keeps it.
func build(name, from string) (string, error) {
	root, err := Root()
	if err != nil {
		return "", err
	}
	path := filepath.Join(root, "bin", "test", name)
	fresh := fmt.Sprintf("%s.%d", path, os.Getpid())
	defer func() { _ = os.Remove(fresh) }() // A rename leaves it in place if both names are links to one file.
	// The go command does not link again if its output is up to date, and replaces the file instead of changing it.
	if os.Link(path, fresh) != nil {
		_ = os.MkdirAll(filepath.Dir(path), 0o755)
		_ = os.Link(filepath.Join(root, "bin", name), fresh)
	}
	// These are the flags of "make test", so that nothing is compiled a second time.
	build := exec.Command("go", "build", "-pgo=off", "-trimpath", "-o", fresh, from)
	build.Dir, build.Env = root, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("process: go build %s: %w\n%s", from, err, out)
	}
	return path, os.Rename(fresh, path)
}

// Root is the directory of this module.
func Root() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		_, err := os.Stat(filepath.Join(dir, "go.mod"))
		if err == nil {
			return dir, nil
		}
		parent := filepath.Dir(dir)
		if !errors.Is(err, os.ErrNotExist) || parent == dir {
			return "", fmt.Errorf("process: no go.mod above the working directory: %w", err)
		}
		dir = parent
	}
}
