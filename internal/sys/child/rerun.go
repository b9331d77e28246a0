package child

import (
	"io"
	"os"
	"os/exec"
)

// RerunAfterExit starts this program again, with the same arguments, no output, and one more environment variable. The
// new process must recognize that variable, and call AwaitParentExit.
func RerunAfterExit(variable string) error {
	exe, err := executable()
	if err != nil {
		return err
	}
	endless, _ := io.Pipe() // Nothing is written, so only this process's exit ends the child's input.
	return (&exec.Cmd{Path: exe, Args: os.Args, Env: append(os.Environ(), variable), Stdin: endless}).Start()
}

// AwaitParentExit returns when the process that called RerunAfterExit has exited.
func AwaitParentExit() { _, _ = io.Copy(io.Discard, os.Stdin) }

// executable returns the path of the running program, on Linux even if an upgrade has replaced its file.
func executable() (string, error) {
	const self = "/proc/self/exe"
	if _, err := os.Stat(self); err == nil {
		return self, nil
	}
	return os.Executable()
}
