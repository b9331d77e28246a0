//go:build !unix

package child

import (
	"os"
	"os/exec"
)

// StopSignals are the signals on which a parent should stop its children and exit.
var StopSignals = []os.Signal{os.Interrupt}

// JobSignals are the signals that a parent should forward to a Job.
var JobSignals = StopSignals

// Detach does nothing on this platform.
func Detach(*exec.Cmd) {}

// Terminate kills a process, because this platform has no signal for a graceful stop. A killed server loses no
// acknowledged write.
func Terminate(p *os.Process) error { return p.Kill() }

func stopGroup(p *os.Process, _ bool) { _ = p.Kill() }
