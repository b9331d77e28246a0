//go:build unix && !linux

package child

import "syscall"

// exitWithParent does nothing: on this platform a child outlives a killed parent.
func exitWithParent(*syscall.SysProcAttr) {}
