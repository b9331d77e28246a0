//go:build unix

package child

import (
	"os"
	"os/exec"
	"syscall"
)

// StopSignals are the signals on which a parent should stop its children and exit.
var StopSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}

// Detach keeps the terminal's interrupt from reaching cmd, so that its parent can stop it in an orderly way.
func Detach(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	exitWithParent(cmd.SysProcAttr)
}

// Terminate asks a process to shut down.
func Terminate(p *os.Process) error { return p.Signal(syscall.SIGTERM) }
