package apply

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

// outputBytesMax is how much of a failed command's output a report has.
const outputBytesMax = 1024

// drainWaitMax limits the wait for the end of the output, because a daemon that the command has started can keep it open.
const drainWaitMax = time.Second

// commandError is the failure of a command, with the end of its output.
type commandError struct {
	error
	output string
}

func (e commandError) Unwrap() error { return e.error }

// output is where the output of a command goes, such as a logpipe.Stream.
type output interface {
	io.Writer
	File() *os.File
}

// capture calls run, which must run cmd, and adds the end of the output to its error. The output still reaches stdout and
// stderr. The pipes of os/exec cannot serve: it either waits for a daemon that has inherited them, or closes them on it.
func capture(cmd *exec.Cmd, stdout, stderr output, run func() error) error {
	var end tail
	err := end.tap(stderr, func(pipe *os.File) error {
		cmd.Stdout, cmd.Stderr = pipe, pipe
		if logpipe.SameFile(stdout.File(), stderr.File()) { // One pipe keeps the order of the lines.
			return run()
		}
		return end.tap(stdout, func(pipe *os.File) error {
			cmd.Stdout = pipe
			return run()
		})
	})
	if err != nil {
		return commandError{err, end.String()}
	}
	return nil
}

// tail keeps the last outputBytesMax bytes that are written to it.
type tail struct {
	mu   sync.Mutex
	data []byte
}

// tap calls use with a pipe that leads to both t and log. It is read until its last writer closes it, which may be later.
func (t *tail) tap(log io.Writer, use func(pipe *os.File) error) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	drained := make(chan struct{})
	go func() {
		defer close(drained)
		defer r.Close()
		if _, err := io.Copy(io.MultiWriter(t, log), r); err != nil {
			_, _ = io.Copy(t, r) // A log on a full disk must not fail the command.
		}
	}()
	err = use(w)
	w.Close()
	select {
	case <-drained:
	case <-time.After(drainWaitMax):
	}
	return err
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.data = append(t.data, p[max(0, len(p)-outputBytesMax):]...)
	t.data = t.data[max(0, len(t.data)-outputBytesMax):]
	return len(p), nil
}

// String returns valid UTF-8, because JSON would turn each invalid byte into three.
func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.ToValidUTF8(string(t.data), "?")
}
