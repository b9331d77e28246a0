//go:build !linux

package preflight

import "os/exec"

// runAsService does nothing, because only Linux has the packaged services.
func runAsService(*exec.Cmd) {}
