// Package dialname is how one server dials another by its name or address.
//
// A net.Dialer has one timeout for the lookup and all addresses together. A resolver whose first name server is down would
// use it up at every attempt.
package dialname

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// LookupTimeout outlasts the two dead name servers, of five seconds each, that may precede the last of resolv.conf.
const LookupTimeout = 15 * time.Second

// Dial connects to the first address of a host:port that accepts a connection within timeout. The error is ECONNREFUSED
// only if all of them have refused, because callers conclude from it that the server is down.
func Dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	return dialer{net.DefaultResolver.LookupIPAddr, new(net.Dialer).DialContext}.dial(ctx, address, timeout)
}

// dialer is the network of Dial.
type dialer struct {
	lookup  func(ctx context.Context, host string) ([]net.IPAddr, error)
	connect func(ctx context.Context, network, address string) (net.Conn, error)
}

func (d dialer) dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	addresses, err := d.resolve(ctx, address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	var failure error
	for _, a := range addresses {
		limited, cancel := context.WithTimeout(ctx, timeout)
		conn, err := d.connect(limited, "tcp", a)
		cancel()
		if err == nil || ctx.Err() != nil {
			return conn, err
		}
		if failure == nil || errors.Is(failure, syscall.ECONNREFUSED) && !unroutable(err) {
			failure = err
		}
	}
	return nil, failure
}

// unroutable reports whether this host cannot use an address at all, as with IPv6 on a host without it.
func unroutable(err error) bool {
	return errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, syscall.EAFNOSUPPORT) ||
		errors.Is(err, syscall.EINVAL)
}

// resolve returns at least one address, in the resolver's order.
func (d dialer) resolve(ctx context.Context, address string) ([]string, error) {
	host, port, err := net.SplitHostPort(address)
	if _, notIP := netip.ParseAddr(host); err != nil || host == "" || notIP == nil {
		return []string{address}, err
	}
	ctx, cancel := context.WithTimeout(ctx, LookupTimeout)
	defer cancel()
	ips, err := d.lookup(ctx, host)
	if err == nil && len(ips) == 0 {
		err = &net.DNSError{Err: "no address", Name: host}
	}
	addresses := make([]string, len(ips))
	for i, ip := range ips {
		addresses[i] = net.JoinHostPort(ip.String(), port)
	}
	return addresses, err
}
