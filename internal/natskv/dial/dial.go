// Package dial opens and observes the sockets of the tool's and cleatkv's connections. It changes two habits of nats.go:
//
//   - nats.go tries one address at a time, and waits a whole timeout for a silent one. Here the addresses race.
//   - nats.go takes a server for hung if a PONG is late, although no PONG can overtake a message. Here a server is hung
//     if no bytes move.
//
// The package works below TLS and WebSocket, and never interprets the bytes.
package dial

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

// Install makes a connection use this package, on top of the dialer that o already has. It must be the last option.
// Prepare is for callers that cannot ensure that.
func Install(o *nats.Options) error {
	install(o)
	return nil
}

func install(o *nats.Options) *dialer {
	d := &dialer{options: new(*o), custom: customDialer(o), silenceMax: silenceMax(o)}
	o.CustomDialer, o.SkipHostLookup = d, true
	if d.silenceMax > 0 {
		o.MaxPingsOut = math.MaxInt
	}
	if o.ReconnectToServerCB == nil {
		o.ReconnectToServerCB = d.chooseServer
	}
	return d
}

// customDialer returns the user's own dialer, or nil.
func customDialer(o *nats.Options) nats.CustomDialer {
	if d, ok := o.CustomDialer.(*dialer); ok {
		return d.custom
	}
	return o.CustomDialer
}

// Received returns the number of bytes that nc has read from its sockets, including those of an incomplete message. The
// number only grows, also across reconnects. ok is false if nc does not use this package's dialer.
//
// It does not take the connection's lock, which a blocked write holds.
func Received(nc *nats.Conn) (bytes uint64, ok bool) {
	replacing.RLock()
	defer replacing.RUnlock()
	d, ok := nc.Opts.CustomDialer.(*dialer)
	if !ok {
		return 0, false
	}
	return d.received.Load(), true
}

// Output returns how many bytes nc has written to its current socket, and how many of those its server's host has
// acknowledged. Both are 0 if nc has no watchdog. Like Received, it does not take the connection's lock.
func Output(nc *nats.Conn) (submitted, delivered int64) {
	replacing.RLock()
	d, ok := nc.Opts.CustomDialer.(*dialer)
	replacing.RUnlock()
	if !ok || d.watched.Load() == nil {
		return 0, 0
	}
	s := d.watched.Load()
	return s.submitted.Load(), s.delivered()
}

// dialer is a nats.CustomDialer.
type dialer struct {
	options    *nats.Options
	custom     nats.CustomDialer // the user's, or nil
	silenceMax time.Duration     // 0 if nats.go judges the server
	prepared   *prepared         // nil if the dialer is installed
	received   atomic.Uint64
	last       atomic.Pointer[string] // the address that answered last
	watched    atomic.Pointer[socket] // the last one that has logged in

	mu struct {
		sync.Mutex
		outage
	}
}

// lookupHost is a variable for tests.
var lookupHost = net.DefaultResolver.LookupHost

// Dial implements nats.CustomDialer. An installed dialer is given the host of a URL, and a prepared one an address.
func (d *dialer) Dial(_, host string) (net.Conn, error) {
	ctx := context.Background()
	var s *socket
	var err error
	if d.prepared != nil {
		s, err = d.open(ctx, d.siblings(ctx, host))
	} else if chosen := d.takeChoice(host); chosen != nil {
		s, err = chosen.socket, chosen.err
	} else {
		s, err = d.open(ctx, d.resolve(ctx, host))
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// SkipTLSHandshake tells nats.go whether the user's dialer does the handshake.
func (d *dialer) SkipTLSHandshake() bool {
	custom, ok := d.custom.(interface{ SkipTLSHandshake() bool })
	return ok && custom.SkipTLSHandshake()
}

// resolve returns the addresses of a host in the order to try them. Like nats.go, it leaves a name that it cannot resolve
// to the dialer, which may be a proxy's.
func (d *dialer) resolve(ctx context.Context, host string) []string {
	name, port, err := net.SplitHostPort(host)
	if err != nil || d.options.SkipHostLookup || net.ParseIP(name) != nil {
		return []string{host}
	}
	ips, err := lookupHost(ctx, name)
	if err != nil || len(ips) == 0 {
		return []string{host}
	}
	addresses := make([]string, len(ips))
	for i, ip := range ips {
		addresses[i] = net.JoinHostPort(ip, port)
	}
	if d.options.NoRandomize {
		return addresses
	}
	rand.Shuffle(len(addresses), func(i, j int) { addresses[i], addresses[j] = addresses[j], addresses[i] })
	if last := d.last.Load(); last != nil { // The connection has just left that server.
		return rotate(addresses, slices.Index(addresses, *last)+1)
	}
	return addresses
}

// rotate returns a copy of list that begins with element i.
func rotate[T any](list []T, i int) []T { return slices.Concat(list[i:], list[:i]) }

// open connects to one of the addresses of a host. The kernel of a hung server still accepts connections, so the socket
// keeps the other addresses until it has an answer.
func (d *dialer) open(ctx context.Context, addresses []string) (*socket, error) {
	winner, conn, failures := race(ctx, field{fresh: len(addresses)}, func(ctx context.Context, i int) (net.Conn, error) {
		return d.connect(ctx, addresses[i])
	})
	if winner < 0 {
		return nil, cmp.Or(ctx.Err(), failures[len(failures)-1])
	}
	s := &socket{Conn: conn, opening: &opening{addresses: rotate(addresses, winner), patience: d.timeout()}}
	s.dialer.Store(d)
	return s, nil
}

// connect dials an address as nats.go would. A user's dialer cannot be canceled: its DialContext, if it has one, may be
// that of an embedded type.
func (d *dialer) connect(ctx context.Context, address string) (net.Conn, error) {
	if d.custom != nil {
		return d.custom.Dial("tcp", address)
	}
	direct := net.Dialer{Timeout: d.timeout()}
	if d.options.Dialer != nil {
		direct = *d.options.Dialer
	}
	if multipath := d.options.AllowMultipathTCP; multipath != nil {
		direct.SetMultipathTCP(*multipath)
	}
	return direct.DialContext(ctx, "tcp", address)
}

func (d *dialer) timeout() time.Duration { return cmp.Or(d.options.Timeout, nats.DefaultTimeout) }
