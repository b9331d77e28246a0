//go:build !unix

package descriptors

import "net"

func limit() uint64 { return 0 }

func number(net.Conn) (uint64, bool) { return 0, false }
