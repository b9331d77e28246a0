package server

import (
	"net"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// Framed is the output of a WebSocket whose writes never block, so that a reply needs no writer goroutine.
type Framed struct {
	Write  func(p []byte) error // sends one frame through Socket
	Socket *rawio.Backlog

	// CostlyFrom is the size from which frames are compressed, or 0. Those are left to the writer goroutine, because the
	// sender may serve many clients.
	CostlyFrom int
}

// FramedOf returns the result of the connection's method Framed, or nil if it has none.
func FramedOf(nc net.Conn) *Framed {
	if c, ok := nc.(interface{ Framed() *Framed }); ok {
		return c.Framed()
	}
	return nil
}

// offer implements broker.Conn.Offer.
func (f *Framed) offer(p []byte) (n int, clear bool, err error) {
	if len(p) > encodePiece || f.CostlyFrom > 0 && len(p) >= f.CostlyFrom || !f.Socket.Empty() {
		return 0, false, nil
	}
	if err := f.Write(p); err != nil {
		return 0, false, err
	}
	return len(p), f.Socket.Empty(), nil
}

// writeAll writes the backlog and then p. The socket must take each piece within the deadline.
func (f *Framed) writeAll(p []byte, deadline time.Duration) error {
	for piece := range slices.Chunk(p, encodePiece) {
		if err := f.Socket.Wait(deadline); err != nil {
			return err
		}
		if err := f.Write(piece); err != nil {
			return err
		}
	}
	return f.Socket.Wait(deadline)
}
