package peer

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/sys/dialname"
)

// Dialing a host name reaches only the first of its addresses that accepts a connection. That is enough for a name of
// one server. To find all servers behind a name, DialEach also dials each address by itself.

// Resolver returns the addresses of a host name.
type Resolver func(ctx context.Context, host string) ([]netip.Addr, error)

func systemResolver(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

// endpoint identifies a target. The address supplies the credentials and the name that TLS verifies.
type endpoint struct {
	address string     // host:port
	ip      netip.Addr // if valid, it is dialed in place of the host
}

// dialed returns the address to connect to.
func (e endpoint) dialed() string {
	if !e.ip.IsValid() {
		return e.address
	}
	_, port, _ := net.SplitHostPort(e.address)
	return net.JoinHostPort(e.ip.String(), port)
}

// lookup is the latest resolution of a route's host name. The transport's lock guards it.
type lookup struct {
	ips     []netip.Addr // sorted; nil if the lookup has failed
	local   []netip.Addr // those that belong to this host
	running bool
	ended   time.Time

	// A name's addresses are dialed separately once it has had more than one, because until then the name leads there.
	// The running lookup owns these two fields.
	first   netip.Addr
	several bool
}

// DialEach dials every address of the routes that are host names, and stops dialing the addresses of other names. An
// address that carries a connection stays until that ends. The caller repeats the call, which resolves each name again
// if its last lookup is older than maxAge.
func (t *Transport) DialEach(routes []string, maxAge time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, route := range routes {
		host, ok := t.hostName(route)
		if !ok || t.ctx.Err() != nil {
			continue
		}
		l := t.mu.lookups[route]
		if l == nil {
			l = &lookup{}
			t.mu.lookups[route] = l
		}
		if !l.running && time.Since(l.ended) >= maxAge {
			l.running = true
			t.wg.Go(func() { t.resolve(route, host, l) })
		}
	}
	for e, tg := range t.mu.targets { // order: each is handled alone
		if e.ip.IsValid() && tg.lanes.Load() == 0 && (!slices.Contains(routes, e.address) || !slices.Contains(t.mu.lookups[e.address].ips, e.ip)) {
			tg.cancel()
			delete(t.mu.targets, e)
		}
	}
}

// hostName returns the host of a route, and whether it needs to be resolved.
func (t *Transport) hostName(route string) (string, bool) {
	host, _, _ := net.SplitHostPort(route)
	_, err := netip.ParseAddr(host)
	return host, t.opts.Resolve != nil && host != "" && err != nil
}

// resolve looks up a route's host and dials its addresses. A failed lookup discards the earlier answer, because those
// addresses may since have been given to another cluster.
func (t *Transport) resolve(route, host string, l *lookup) {
	ctx, cancel := context.WithTimeout(t.ctx, dialname.LookupTimeout)
	defer cancel()
	var ips []netip.Addr
	if found, err := t.opts.Resolve(ctx, host); err == nil {
		for _, ip := range found {
			ips = append(ips, ip.Unmap())
		}
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	ips = dialable(slices.Compact(ips))
	l.first = cmp.Or(l.first, cmp.Or(ips...))
	l.several = l.several || slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip != l.first })
	var local []netip.Addr
	if l.several {
		local = localOf(ips)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	l.ips, l.local, l.running, l.ended = ips, local, false, time.Now()
	if l.several {
		for _, ip := range ips {
			t.dial(endpoint{route, ip})
		}
	}
}

// dialable omits the link-local IPv6 addresses, of which systemd-resolved returns one for each interface. They come without
// their zone, so only the name can lead there. If there is no other address, one is left to stand for that name.
func dialable(ips []netip.Addr) []netip.Addr {
	rest := slices.DeleteFunc(slices.Clone(ips), func(ip netip.Addr) bool { return ip.Is6() && ip.IsLinkLocalUnicast() })
	if len(rest) == 0 && len(ips) > 0 {
		return ips[:1]
	}
	return rest
}

// localOf returns the addresses that are known to belong to this host.
func localOf(ips []netip.Addr) []netip.Addr {
	own, _ := net.InterfaceAddrs()
	return slices.DeleteFunc(slices.Clone(ips), func(ip netip.Addr) bool {
		return !ip.IsLoopback() && !slices.ContainsFunc(own, func(a net.Addr) bool {
			n, ok := a.(*net.IPNet)
			return ok && n.IP.Equal(ip.AsSlice())
		})
	})
}

// Address is the state of one address of a route.
type Address struct {
	IP      netip.Addr // zero for the route as written
	Servers []uint64   // who answers there; see Targets
	Local   bool       // it belongs to this host
	Refusal string     // the cause, if something answered the last attempt and the handshake failed
}

// Addresses returns the state of each address that DialEach dials for a route. Unless those are all of its addresses,
// the route as written comes first. resolved is false for a host name without a successful latest lookup.
func (t *Transport) Addresses(route string) (all []Address, resolved bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := cmp.Or(t.mu.lookups[route], &lookup{})
	if l.ips == nil || slices.ContainsFunc(l.ips, func(ip netip.Addr) bool { return t.mu.targets[endpoint{route, ip}] == nil }) {
		all = append(all, t.stateOf(endpoint{address: route}, l))
	}
	for e := range t.mu.targets { // order: sorted below
		if e.address == route && e.ip.IsValid() {
			all = append(all, t.stateOf(e, l))
		}
	}
	slices.SortFunc(all, func(a, b Address) int { return a.IP.Compare(b.IP) })
	_, named := t.hostName(route)
	return all, !named || l.ips != nil
}

func (t *Transport) stateOf(e endpoint, l *lookup) Address {
	a := Address{IP: e.ip, Local: slices.Contains(l.local, e.ip)}
	if tg := t.mu.targets[e]; tg != nil {
		a.Servers = t.serversAt(tg)
		if tg.failure.Answered {
			a.Refusal = tg.failure.Cause
		}
	}
	return a
}
