//go:build unix

package child

import (
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
)

// StopSignals are the signals on which a parent should stop its children and exit.
var StopSignals = append(handled(syscall.SIGINT, syscall.SIGHUP), syscall.SIGTERM)

// JobSignals are the signals that a parent should forward to a Job.
var JobSignals = append([]os.Signal{syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2}, StopSignals...)

// handled returns the signals that were not ignored when this process started. nohup, for example, ignores SIGHUP, and
// installing a handler would undo that, for child processes too. The Go runtime preserves an ignored state only for
// SIGHUP and SIGINT.
func handled(signals ...os.Signal) []os.Signal { return slices.DeleteFunc(signals, signal.Ignored) }

// Detach keeps the terminal's interrupt from reaching cmd, so that its parent can stop it in an orderly way.
func Detach(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	exitWithParent(cmd.SysProcAttr)
}

// Terminate asks a process to shut down.
func Terminate(p *os.Process) error { return p.Signal(syscall.SIGTERM) }

// Shell returns a command that runs a command line in the system's shell.
func Shell(line string) *exec.Cmd { return exec.Command("/bin/sh", "-c", line) }

// stopGroup signals the process group of a detached command. It ignores errors, because the group may be gone.
func stopGroup(p *os.Process, kill bool) {
	sig := syscall.SIGTERM
	if kill {
		sig = syscall.SIGKILL
	}
	_ = syscall.Kill(-p.Pid, sig)
}
