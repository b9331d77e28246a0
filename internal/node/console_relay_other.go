//go:build !linux

package node

import "net/netip"

// relaysOtherHosts always returns false here, because detecting a local proxy needs Linux's socket table.
func relaysOtherHosts(_, _ netip.AddrPort) bool { return false }
