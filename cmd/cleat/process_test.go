package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/node"
)

// startTimeout is how long a server may take for anything in these tests.
const startTimeout = 20 * time.Second

// process is a server that runs as a process of its own.
type process struct {
	t      *testing.T
	cmd    *exec.Cmd
	log    *logBuffer
	exited chan struct{}
	dir    string
	ports  node.Ports
}

// logBuffer is what a process has written so far.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// startProcess runs `cleat server` on free ports in a directory and waits until it is ready.
func startProcess(t *testing.T, dir string, args ...string) *process {
	t.Helper()
	p := &process{t: t, log: new(logBuffer), exited: make(chan struct{}), dir: dir}
	p.cmd = exec.Command("cleat", append([]string{"server", "-p", "-1", "-m", "-1", "-ports_file_dir", dir}, args...)...)
	p.cmd.Dir, p.cmd.Stderr = dir, p.log
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(p.exited)
		_ = p.cmd.Wait() // Tests look at the exit code.
	}()
	t.Cleanup(func() {
		if !p.hasExited() {
			_ = p.cmd.Process.Kill()
			<-p.exited
		}
	})
	p.await("Server is ready")
	data, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("cleat_%d.ports", p.cmd.Process.Pid)))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &p.ports); err != nil || len(p.ports.Nats) == 0 {
		t.Fatalf("ports: %s %v", data, err)
	}
	return p
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// await waits until the log has a text.
func (p *process) await(text string) {
	p.t.Helper()
	for deadline := time.Now().Add(startTimeout); !strings.Contains(p.log.String(), text); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) || p.hasExited() {
			p.t.Fatalf("no %q in the log:\n%s", text, p.log)
		}
	}
}

func (p *process) signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}

// exits waits until the process has ended with a code.
func (p *process) exits(code int) {
	p.t.Helper()
	select {
	case <-p.exited:
	case <-time.After(startTimeout):
		p.t.Fatalf("still running:\n%s", p.log)
	}
	if got := p.cmd.ProcessState.ExitCode(); got != code {
		p.t.Fatalf("exit code %d, want %d:\n%s", got, code, p.log)
	}
}

func (p *process) connect(options ...nats.Option) *nats.Conn {
	p.t.Helper()
	nc, err := nats.Connect(p.ports.Nats[0], options...)
	if err != nil {
		p.t.Fatalf("%v\n%s", err, p.log)
	}
	p.t.Cleanup(nc.Close)
	return nc
}

func (p *process) get(path string) (int, string) {
	p.t.Helper()
	r, err := http.Get(p.ports.Monitoring[0] + path)
	if err != nil {
		p.t.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		p.t.Fatal(err)
	}
	return r.StatusCode, string(body)
}
