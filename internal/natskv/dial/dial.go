// Package dial opens and observes the sockets of the tool's and cleatkv's connections.
package dial

import (
	"net"
	"sync/atomic"

	"github.com/nats-io/nats.go"
)

// Install makes the connection use this package's dialer, on top of the one that o already has.
func Install(o *nats.Options) error {
	o.CustomDialer = &dialer{options: o, custom: o.CustomDialer}
	return nil
}

// Received returns the number of bytes that nc has read from its sockets, including those of an incomplete message. The
// number only grows, also across reconnects. ok is false if nc does not use this package's dialer.
//
// It does not take the connection's lock, which a blocked write holds.
func Received(nc *nats.Conn) (bytes uint64, ok bool) {
	d, ok := nc.Opts.CustomDialer.(*dialer)
	if !ok {
		return 0, false
	}
	return d.received.Load(), true
}

type dialer struct {
	options  *nats.Options
	custom   nats.CustomDialer
	received atomic.Uint64
}

// Dial implements nats.CustomDialer.
func (d *dialer) Dial(network, addr string) (net.Conn, error) {
	next := d.custom
	if next == nil && d.options.Dialer != nil {
		next = d.options.Dialer
	} else if next == nil {
		next = &net.Dialer{Timeout: d.options.Timeout}
	}
	conn, err := next.Dial(network, addr)
	if err != nil {
		return nil, err
	}
	return socket{conn, &d.received}, nil
}

// SkipTLSHandshake tells nats.go whether the user's dialer does the handshake.
func (d *dialer) SkipTLSHandshake() bool {
	custom, ok := d.custom.(interface{ SkipTLSHandshake() bool })
	return ok && custom.SkipTLSHandshake()
}

type socket struct {
	net.Conn
	received *atomic.Uint64
}

func (s socket) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	s.received.Add(uint64(max(0, n)))
	return n, err
}
