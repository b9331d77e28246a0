package process

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/wait"
)

// Program is a child process that runs in the background. Its output goes to a file, so that a grandchild which keeps
// the descriptor cannot delay the report of its exit. Its methods are safe for concurrent use.
type Program struct {
	cmd  *exec.Cmd
	log  string
	done chan struct{}
}

// Spawn starts cmd and appends its output to the file log, except for a stream that cmd already redirects. The caller
// ends the process.
func Spawn(cmd *exec.Cmd, log string) (*Program, error) {
	file, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if cmd.Stdout == nil {
		cmd.Stdout = file
	}
	if cmd.Stderr == nil {
		cmd.Stderr = file
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &Program{cmd: cmd, log: log, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		_ = cmd.Wait() // Program.Wait reports the state.
	}()
	return p, nil
}

// Background starts cmd, kills it when the test ends, and shows the end of its output if the test has failed.
func Background(t testing.TB, cmd *exec.Cmd) *Program {
	t.Helper()
	p, err := Spawn(cmd, filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("%s, last lines:\n%s", cmd, p.LogTail(30))
		}
	})
	return p
}

// Output runs cmd to its end and returns its standard output. An error includes everything that it printed.
func Output(cmd *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", cmd, err, out, &stderr)
	}
	return string(out), err
}

// Pid returns the process id.
func (p *Program) Pid() int { return p.cmd.Process.Pid }

// Signal sends a signal. It returns os.ErrProcessDone if the process has exited.
func (p *Program) Signal(sig os.Signal) error { return p.cmd.Process.Signal(sig) }

// Kill sends SIGKILL and waits for the exit. It does nothing for a nil Program, which was never started.
func (p *Program) Kill() {
	if p != nil {
		_ = p.cmd.Process.Kill() // It may have exited.
		<-p.done
	}
}

// Done is closed when the process has exited.
func (p *Program) Done() <-chan struct{} { return p.done }

// Exited reports whether the process has exited.
func (p *Program) Exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Wait waits for the process to exit, and returns its final state.
func (p *Program) Wait(timeout time.Duration) (*os.ProcessState, error) {
	select {
	case <-p.done:
		return p.cmd.ProcessState, nil
	case <-time.After(timeout):
		return nil, fmt.Errorf("process: still running after %s", timeout)
	}
}

// AwaitExit fails the test unless the process exits with the given code.
func (p *Program) AwaitExit(t testing.TB, code int) {
	t.Helper()
	state, err := p.Wait(wait.Timeout)
	if err != nil {
		t.Fatalf("%s: %v\n%s", p.cmd, err, p.LogTail(30))
	}
	if state.ExitCode() != code {
		t.Fatalf("%s: %s, want exit code %d\n%s", p.cmd, state, code, p.LogTail(30))
	}
}

// AwaitLog fails the test unless the process prints text.
func (p *Program) AwaitLog(t testing.TB, text string) {
	t.Helper()
	if err := p.Poll(wait.Timeout, wait.Holds(func() bool { return strings.Contains(p.Log(), text) })); err != nil {
		t.Fatalf("waiting for %s to print %q: %v\n%s", p.cmd, text, err, p.LogTail(30))
	}
}

// Poll is like wait.Poll, but gives up once the process has exited.
func (p *Program) Poll(limit time.Duration, check func() error) error {
	return wait.Poll(limit, func() error {
		exited := p.Exited() // Before the check, which must see everything that the process did.
		err := check()
		if err != nil && exited {
			return wait.Abort(fmt.Errorf("process: ended with %s: %w", p.cmd.ProcessState, err))
		}
		return err
	})
}

// Log returns the output so far.
func (p *Program) Log() string {
	if p == nil {
		return ""
	}
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// LogTail returns the last n lines of the output.
func (p *Program) LogTail(n int) string {
	lines := strings.Split(strings.TrimRight(p.Log(), "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
