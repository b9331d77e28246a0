//go:build !unix

package child

import (
	"errors"
	"os"
	"os/exec"
	"time"
)

// Group is unavailable on this platform, which has no process groups. NewGroup always fails.
type Group struct{}

// NewGroup always fails on this platform. Without process groups, a command's children could keep running past the
// deadline.
func NewGroup() (*Group, error) {
	return nil, errors.New("running a command under a lock is not supported on this platform: use Linux, macOS or WSL")
}

func (*Group) Start(*exec.Cmd, time.Time) error { return errors.ErrUnsupported }
func (*Group) Extend(time.Time)                 {}
func (*Group) Exited() <-chan struct{}          { return nil }
func (*Group) ExitCode() int                    { return 1 }
func (*Group) Signal(os.Signal)                 {}
func (*Group) Stop(time.Time)                   {}
func (*Group) Close()                           {}

// Watchdog does nothing on this platform.
func Watchdog() {}

// Shell returns a command that runs a command line in the system's shell.
func Shell(line string) *exec.Cmd { return exec.Command("cmd", "/C", line) }
