//go:build !unix

package child

import (
	"errors"
	"os"
	"os/exec"
	"time"
)

// Job is unavailable on this platform.
type Job struct{}

// StartJob always fails on this platform, because a command's children could keep running past the deadline.
func StartJob(*exec.Cmd, time.Time) (*Job, error) {
	return nil, errors.New("running a command under a lock is not supported on this platform: use Linux, macOS or WSL")
}

func (*Job) Extend(time.Time)        {}
func (*Job) Exited() <-chan struct{} { return nil }
func (*Job) Result() (int, error)    { return 1, errors.ErrUnsupported }
func (*Job) Signaled() bool          { return false }
func (*Job) Abort()                  {}
func (*Job) Forward(os.Signal)       {}
func (*Job) Terminate()              {}
func (*Job) Kill()                   {}
func (*Job) Running() bool           { return false }
func (*Job) Close()                  {}

// Watchdog does nothing on this platform.
func Watchdog(string) {}
