//go:build linux

package files

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// host is a directory with configuration files.
type host struct {
	t   *testing.T
	dir string
}

func (h host) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h host) write(name, text string) {
	h.check(os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o600))
}

// writeTree writes files below dir, for all users to read.
func (h host) writeTree(dir string, files map[string]string) {
	for name, text := range files {
		path := filepath.Join(h.dir, dir, name)
		h.check(os.MkdirAll(filepath.Dir(path), 0o755))
		h.check(os.WriteFile(path, []byte(text), 0o644))
	}
}

func (h host) read(name string) string {
	data, _ := os.ReadFile(filepath.Join(h.dir, name))
	return string(data)
}

func (h host) run(cmd *exec.Cmd) string {
	h.t.Helper()
	out, err := process.Output(cmd)
	h.check(err)
	return out
}

func (h host) await(name, text string) {
	h.t.Helper()
	wait.True(h.t, name+" has "+text, func() bool { return strings.Contains(h.read(name), text) })
}

// serve starts a service, and kills it with its workers when the test ends.
func (h host) serve(name string, args ...string) *process.Program {
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.SysProcAttr = h.dir, &syscall.SysProcAttr{Setpgid: true}
	p := process.Background(h.t, cmd)
	h.t.Cleanup(func() { _ = syscall.Kill(-p.Pid(), syscall.SIGKILL) })
	return p
}

func (h host) awaitPage(url, text string) {
	h.t.Helper()
	wait.For(h.t, url+" has "+text, func() error {
		reply, err := visitor.Get("http://" + url)
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		body, err := io.ReadAll(reply.Body)
		if err == nil && !strings.Contains(string(body), text) {
			err = fmt.Errorf("got %.300s", body)
		}
		return err
	})
}

func requirePrograms(t *testing.T, programs ...string) {
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil && os.Getenv("CI") != "true" {
			t.Skipf("SKIPPED: %s is missing; see scripts/deps.sh", program)
		}
	}
}
