//go:build !linux

package rawio

import "net"

// Closed returns false, because only Linux reports a close that follows unread input.
func Closed(net.Conn) bool { return false }
