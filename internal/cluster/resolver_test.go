package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const sharedRoute = "kv.test:6222"

// zone is a name server for a simulated network.
type zone struct {
	mu    sync.Mutex
	names map[string][]netip.Addr
	// order, if set, arranges an answer for the server with the given address.
	order func(ips []netip.Addr, own netip.Addr) []netip.Addr
}

// newZone makes the servers resolve names there, and gives them the routes.
func newZone(c *trio, routes ...string) *zone {
	z := &zone{names: make(map[string][]netip.Addr)}
	c.more = func(o *Options) {
		own, dial := netip.MustParseAddrPort(o.Route.Listen).Addr(), o.Route.Dial
		o.Route.Seeds = routes
		o.Route.Resolve = func(_ context.Context, host string) ([]netip.Addr, error) { return z.lookup(host, own) }
		o.Route.Dial = func(ctx context.Context, address string) (conn net.Conn, err error) {
			if _, err := netip.ParseAddrPort(address); err == nil {
				return dial(ctx, address)
			}
			host, port, _ := net.SplitHostPort(address)
			ips, err := z.lookup(host, own)
			for _, ip := range ips { // As net.Dialer does, it takes the first address that accepts.
				if conn, err = dial(ctx, net.JoinHostPort(ip.String(), port)); err == nil {
					break
				}
			}
			return conn, err
		}
	}
	return z
}

// set gives a name the hosts of the addresses.
func (z *zone) set(name string, addresses ...string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.names[name] = nil
	for _, a := range addresses {
		z.names[name] = append(z.names[name], netip.MustParseAddrPort(a).Addr())
	}
}

func (z *zone) lookup(host string, own netip.Addr) ([]netip.Addr, error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	ips := slices.Clone(z.names[host])
	if len(ips) == 0 {
		return nil, errors.New("no such host")
	}
	if z.order != nil {
		return z.order(ips, own), nil
	}
	return ips, nil
}

func ownFirst(ips []netip.Addr, own netip.Addr) []netip.Addr {
	i := max(0, slices.Index(ips, own))
	return slices.Concat(ips[i:], ips[:i])
}

// waits demands that server i has no cluster long after a lone server would have formed one, and names an address.
func (c *trio) waits(i int, address string) {
	c.t.Helper()
	time.Sleep(15 * time.Second)
	host, _, _ := net.SplitHostPort(address)
	if s := c.servers[i]; !s.Identity().Blank() || !strings.Contains(s.joiner.WaitingFor(), host) {
		c.t.Fatalf("server %d is in cluster %x, and says: %s", i, s.Identity().Cluster, s.joiner.WaitingFor())
	}
}

// allBootstrapped demands one cluster, of which every server is an initial member.
func (c *trio) allBootstrapped() {
	c.t.Helper()
	for i, s := range c.servers {
		c.formed(i)
		if !s.Identity().Founder {
			c.t.Errorf("the cluster formed without server %d", i)
		}
	}
	c.oneCluster()
}

func TestSharedNameInAnyOrder(t *testing.T) {
	turn := 0
	for name, order := range map[string]func([]netip.Addr, netip.Addr) []netip.Addr{
		"the same":  nil,
		"own first": ownFirst,
		"own last": func(ips []netip.Addr, own netip.Addr) []netip.Addr {
			ips = ownFirst(ips, own)
			return append(ips[1:], own)
		},
		"rotating": func(ips []netip.Addr, _ netip.Addr) []netip.Addr { turn++; return ownFirst(ips, ips[turn%len(ips)]) },
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := prepareTrio(t, 3)
			z := newZone(c, sharedRoute)
			z.order = order
			z.set("kv.test", c.routes...)
			c.start(0)
			c.waits(0, c.routes[1])
			c.start(1)
			c.waits(1, c.routes[2])
			c.start(2)
			c.allBootstrapped()
		})
	}
}

func TestSharedNameGainsAddresses(t *testing.T) {
	runInBubble(t, "", func(t *testing.T) {
		c := prepareTrio(t, 3)
		z := newZone(c, sharedRoute)
		z.order = ownFirst
		c.start(0)
		c.waits(0, sharedRoute)
		z.set("kv.test", c.routes[0])
		time.Sleep(5 * time.Second) // A lone server is about to bootstrap.
		z.set("kv.test", c.routes[:2]...)
		c.waits(0, c.routes[1])
		z.set("kv.test", c.routes...)
		c.start(1)
		c.waits(0, c.routes[2])
		c.start(2)
		c.allBootstrapped()
	})
}

func TestNameThatMovesToASilentAddress(t *testing.T) {
	runInBubble(t, "", func(t *testing.T) {
		c := prepareTrio(t, 2)
		z := newZone(c, sharedRoute)
		z.set("kv.test", c.routes[0])
		c.start(0)
		time.Sleep(time.Second)
		z.set("kv.test", c.routes[1])
		c.waits(0, c.routes[1])
		z.set("kv.test", c.routes[0])
		c.formed(0)
	})
}

func TestNameOfOneServerNeedsOneAddress(t *testing.T) {
	for _, tc := range []struct {
		n      int
		silent string
	}{{1, "[::1]:6222"}, {1, "[fd00::1]:6222"}, {2, "127.0.2.1:6222"}, {3, "[fd00::1]:6222"}, {3, "127.0.2.1:6222"}} {
		runInBubble(t, fmt.Sprint(tc), func(t *testing.T) {
			c := prepareTrio(t, tc.n)
			z := newZone(c, []string{"n0:6222", "n1:6222", "n2:6222"}[:tc.n]...)
			for i, route := range c.routes {
				z.set(fmt.Sprint("n", i), tc.silent, route)
			}
			began := time.Now()
			for i := range c.servers {
				c.start(i)
			}
			c.allBootstrapped()
			limit := 1900 * time.Millisecond // Less than one connection timeout.
			if tc.n == 1 {
				limit += 6 * time.Second
			}
			if took := time.Since(began); took > limit {
				t.Errorf("formed after %v", took)
			}
		})
	}
}

func TestMembersWithASharedName(t *testing.T) {
	runInBubble(t, "", func(t *testing.T) {
		c := prepareTrio(t, 3)
		z := newZone(c, sharedRoute)
		z.order = ownFirst
		z.set("kv.test", c.routes...)
		c.startAll()
		restart := func(change func()) {
			c.stopAll()
			change()
			c.startAll()
			c.metaReady()
			c.oneCluster()
		}
		restart(func() { z.set("kv.test") })
		restart(func() { z.set("kv.test", c.newAddress(), c.newAddress()) })
		restart(func() { // Only the name leads to the new addresses.
			for i := range c.routes {
				c.routes[i] = c.newAddress()
			}
			z.set("kv.test", c.routes...)
		})
		restart(func() { // A new server joins although an address is silent.
			c.fs[2] = vfs.NewMem()
			z.set("kv.test", append([]string{c.newAddress()}, c.routes...)...)
		})
	})
}

// Servers that bootstrapped alone, because each saw only its own address, report the split once the name is complete.
func TestSplitByAnIncompleteNameIsReported(t *testing.T) {
	runInBubble(t, "", func(t *testing.T) {
		c := prepareTrio(t, 2)
		z := newZone(c, sharedRoute)
		z.order = func(_ []netip.Addr, own netip.Addr) []netip.Addr { return []netip.Addr{own} }
		z.set("kv.test", c.routes...)
		for i := range c.servers {
			c.start(i)
			c.awaitHealthy(i)
		}
		z.mu.Lock()
		z.order = ownFirst
		z.mu.Unlock()
		for _, s := range c.servers {
			eventually(t, "the split is reported", func() bool {
				err := s.Healthy()
				return err != nil && strings.Contains(err.Error(), "which its routes lead to")
			})
		}
	})
}
