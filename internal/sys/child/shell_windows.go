package child

import (
	"os/exec"
	"syscall"
)

// Shell returns a command that runs a command line in the system's shell.
func Shell(line string) *exec.Cmd {
	cmd := exec.Command("cmd")
	// os/exec would escape quotes with backslashes, which cmd does not understand. With /S, cmd strips only the outer pair.
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: `cmd /S /C "` + line + `"`}
	return cmd
}
