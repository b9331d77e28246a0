//go:build !linux

package process

import "syscall"

// shortBuffers leaves the socket options alone, so a Link has a longer queue than it was given.
func shortBuffers(int) func(_, _ string, raw syscall.RawConn) error { return nil }
