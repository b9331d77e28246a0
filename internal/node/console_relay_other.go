//go:build !linux

package node

import "net/netip"

// relaysOtherHosts needs the socket table of Linux.
func relaysOtherHosts(_, _ netip.AddrPort) bool { return false }
