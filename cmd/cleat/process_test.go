package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/node"
	harness "github.com/cleatkv/cleat/test/process"
)

// startTimeout is how long a server may take for anything in these tests.
const startTimeout = 20 * time.Second

// process is a server that runs as a process of its own.
type process struct {
	*harness.Program
	t     *testing.T
	dir   string
	ports node.Ports
}

// startProcess runs `cleat server` on free ports in a directory and waits until it is ready.
func startProcess(t *testing.T, dir string, args ...string) *process {
	t.Helper()
	cmd := exec.Command("cleat", append([]string{"server", "-p", "-1", "-m", "-1", "-ports_file_dir", dir}, args...)...)
	cmd.Dir = dir
	p := &process{Program: harness.Background(t, cmd), t: t, dir: dir}
	p.await("Server is ready")
	data, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("cleat_%d.ports", p.Pid())))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &p.ports); err != nil || len(p.ports.Nats) == 0 {
		t.Fatalf("ports: %s %v", data, err)
	}
	return p
}

// await waits until the log has a text.
func (p *process) await(text string) {
	p.t.Helper()
	p.AwaitLog(p.t, text)
}

func (p *process) signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}

// exits waits until the process has ended with a code.
func (p *process) exits(code int) {
	p.t.Helper()
	p.AwaitExit(p.t, code)
}

func (p *process) connect(options ...nats.Option) *nats.Conn {
	p.t.Helper()
	nc, err := nats.Connect(p.ports.Nats[0], options...)
	if err != nil {
		p.t.Fatalf("%v\n%s", err, p.Log())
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
