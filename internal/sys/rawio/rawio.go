// Package rawio reads and writes non-blocking sockets without telling the Go scheduler.
//
// A system call of package syscall announces itself to the scheduler, which watches it in case that
// it blocks. That costs more than a small read or write of a socket itself: each announcement after a
// moment of rest wakes the thread that watches, and that thread then looks around every 20 us. Calls
// on non-blocking descriptors never block, so nobody has to watch. Read and Write are for such
// descriptors only; waiting for a socket stays with package net. On Linux, a Conn also asks for
// delayed TCP acknowledgements; see delayAcksEvery. Acknowledged reports how much of a socket's output
// its peer has received.
package rawio

import (
	"net"
	"syscall"
)

// Conn is a connection whose reads, and tries to write, go past the scheduler. Reading and writing
// may each be done by one goroutine at a time.
type Conn struct {
	net.Conn
	raw syscall.RawConn

	reads uint // that returned data

	// Arguments and results of the raw calls, whose closures are made once.
	read, write struct {
		p   []byte
		n   int
		err error
		fn  func(fd uintptr) bool
	}
}

// delayAcksEvery is the number of reads after which a connection asks again for delayed TCP acknowledgements. Linux
// sends a packet for each small message that arrives on a connection whose data flows in one direction, as it does
// between servers. With delayed acknowledgements it sends half as many, but it forgets the setting after each pause.
const delayAcksEvery = 64

// Wrap returns nil if the connection is not a plain socket, or the system does not allow it.
func Wrap(nc net.Conn) *Conn {
	sc, ok := nc.(syscall.Conn)
	if !ok || !Supported {
		return nil
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return nil
	}
	c := &Conn{Conn: nc, raw: raw}
	c.read.fn = func(fd uintptr) bool {
		if c.read.n, c.read.err = Read(fd, c.read.p); c.read.n > 0 {
			if c.reads++; c.reads%delayAcksEvery == 0 {
				delayAcks(fd)
			}
		}
		return c.read.n > 0 || c.read.err != nil
	}
	c.write.fn = func(fd uintptr) bool {
		c.write.n, c.write.err = Write(fd, c.write.p)
		return true
	}
	return c
}

// Acknowledged returns how many bytes the peer of a TCP connection has acknowledged, or 0 if that is unknown. It does not
// block, and may be called during a read or write.
func Acknowledged(nc net.Conn) uint64 { return inspect(nc, acknowledged) }

// Unsent returns how many bytes a TCP connection has taken but not sent, or 0 if that is unknown. It does not block, and
// may be called during a read or write.
func Unsent(nc net.Conn) int { return inspect(nc, unsent) }

// SendRoom estimates how many bytes a TCP connection would take without blocking, or returns 0 if that is unknown. It may
// be called like Unsent.
func SendRoom(nc net.Conn) int { return inspect(nc, sendRoom) }

// inspect returns a property of a connection's socket, or the zero value if it has none or is closed.
func inspect[T any](nc net.Conn, property func(fd uintptr) T) (value T) {
	if sc, ok := nc.(syscall.Conn); ok {
		if raw, err := sc.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { value = property(fd) }) // It fails only on a closed socket.
		}
	}
	return value
}

// Read waits for data, up to the deadline, and reads some.
func (c *Conn) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	c.read.p = p
	err := c.raw.Read(c.read.fn)
	c.read.p = nil
	if err != nil {
		return 0, err
	}
	return c.read.n, c.read.err
}

// TryWrite writes what the socket takes at once, which may be nothing. A write deadline that has
// passed makes it fail.
func (c *Conn) TryWrite(p []byte) (int, error) {
	c.write.p = p
	err := c.raw.Write(c.write.fn)
	c.write.p = nil
	if err != nil {
		return 0, err
	}
	return c.write.n, c.write.err
}
