package dial

import (
	"context"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
)

// replacing guards the CustomDialer in the options of running connections, for those who read it without their lock.
var replacing sync.RWMutex

// Prepare is Install for an option that others may follow. Install turns off nats.go's own check of the pings, so a later
// option that replaced the dialer would leave a hung server unnoticed. Prepare therefore changes nothing that nats.go
// relies on, and Attach finishes the job once the connection exists.
func Prepare(o *nats.Options) {
	o.CustomDialer = &dialer{options: o, custom: customDialer(o), prepared: new(prepared)}
	connected := o.ConnectedCB
	o.ConnectedCB = func(nc *nats.Conn) {
		Attach(nc)
		if connected != nil {
			connected(nc)
		}
	}
}

// Attach installs the package in a connection that uses a dialer from Prepare, and ignores all others. It needs calling
// only because a later option may have replaced Prepare's handler.
//
// The options of a running connection may be changed only under its lock. nats.go holds that lock when it writes, so the
// socket's next Write makes the change. That is the first ping at the latest.
func Attach(nc *nats.Conn) {
	replacing.RLock()
	d, ok := nc.Opts.CustomDialer.(*dialer)
	replacing.RUnlock()
	if !ok || d.prepared == nil {
		return
	}
	connected, err := url.Parse(nc.ConnectedUrl())
	s := d.prepared.socketOf(nc)
	if err != nil || s == nil {
		return
	}
	s.attach.Store(new(func() {
		replacing.Lock()
		defer replacing.Unlock()
		if s.dialer.Load() != d {
			return
		}
		own := install(&nc.Opts)
		own.mu.current = connected.Host
		own.last.Store(d.last.Load())
		own.received.Store(d.received.Load())
		s.dialer.Store(own)
		s.watch()
	}))
}

// prepared is the state of a dialer from Prepare. Several connections share it if they are made from one nats.Options.
type prepared struct {
	searching sync.Mutex // serializes socketOf
	mu        struct {
		sync.Mutex
		asked map[*socket]bool // for their local address; nil outside socketOf
	}
}

// socketOf returns the socket of a connection, or nil in doubt. nats.go does not reveal it, but passes LocalAddr on to it.
func (p *prepared) socketOf(nc *nats.Conn) *socket {
	p.searching.Lock()
	defer p.searching.Unlock()
	asked := make(map[*socket]bool)
	p.record(asked)
	connected := nc.LocalAddr() != ""
	p.record(nil)
	if connected && len(asked) == 1 {
		for s := range asked { // order: there is one
			return s
		}
	}
	return nil
}

func (p *prepared) record(asked map[*socket]bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.asked = asked
}

// LocalAddr also answers socketOf.
func (s *socket) LocalAddr() net.Addr {
	if p := s.dialer.Load().prepared; p != nil {
		p.mu.Lock()
		if p.mu.asked != nil {
			p.mu.asked[s] = true
		}
		p.mu.Unlock()
	}
	if addr := s.Conn.LocalAddr(); addr != nil {
		return addr
	}
	return new(net.TCPAddr) // nats.go would panic on a user's connection that has none.
}

// siblings returns an address that nats.go has resolved, followed by the others of its name. That matters if the name is
// the only URL, because nats.go gives up on a URL if one of its addresses accepts the connection and stays silent.
func (d *dialer) siblings(ctx context.Context, address string) []string {
	urls := slices.DeleteFunc(append([]string{d.options.Url}, d.options.Servers...), func(u string) bool { return u == "" })
	_, port, err := net.SplitHostPort(address)
	if len(urls) != 1 || err != nil {
		return []string{address}
	}
	if !strings.Contains(urls[0], "://") {
		urls[0] = "nats://" + urls[0]
	}
	u, err := url.Parse(urls[0])
	if err != nil || u.Port() != "" && u.Port() != port {
		return []string{address}
	}
	addresses := d.resolve(ctx, net.JoinHostPort(u.Hostname(), port))
	if i := slices.Index(addresses, address); i >= 0 {
		return rotate(addresses, i)
	}
	return []string{address}
}
