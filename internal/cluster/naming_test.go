package cluster

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// proxy leads to an address under another one, as a NAT or a load balancer of one server does.
func proxy(t *testing.T, to string) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	open := map[net.Conn]bool{}
	keep := func(c net.Conn) {
		mu.Lock()
		defer mu.Unlock()
		open[c] = true
	}
	wg.Go(func() {
		for {
			near, err := ln.Accept()
			if err != nil {
				return
			}
			keep(near)
			far, err := net.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			keep(far)
			for _, way := range [][2]net.Conn{{near, far}, {far, near}} {
				wg.Go(func() {
					_, _ = io.Copy(way[0], way[1])
					way[0].Close()
				})
			}
		}
	})
	t.Cleanup(func() {
		ln.Close()
		mu.Lock()
		for c := range open {
			c.Close()
		}
		mu.Unlock()
		wg.Wait()
	})
	return ln.Addr().String()
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// The trap: routes that say the same in other words, or name only the others as most files do, and servers that tell each other that their
// routes differ. Who is there counts, not how it is written.
func TestClusterFormsHoweverRoutesAreWritten(t *testing.T) {
	for _, c := range []struct {
		name  string
		n     int
		seeds func(c *trio, i int) []string
	}{
		{"only the others", 3, func(c *trio, i int) []string { return append(append([]string{}, c.routes[:i]...), c.routes[i+1:]...) }},
		{"five, only the others", 5, func(c *trio, i int) []string { return append(append([]string{}, c.routes[:i]...), c.routes[i+1:]...) }},
		{"in other words by each", 3, func(c *trio, i int) []string {
			return []string{[]string{"localhost:", "127.0.0.1:", "LOCALHOST:"}[i] + portOf(c.routes[0]), c.routes[1], []string{"127.0.0.1:", "localhost:", "127.0.0.1:"}[i] + portOf(c.routes[2])}
		}},
		{"through proxies", 3, func(c *trio, i int) []string {
			var all []string
			for j, r := range c.routes {
				if j != i {
					all = append(all, proxy(c.t, r))
				}
			}
			return all
		}},
		{"a seed that names nobody", 3, func(c *trio, i int) []string { return c.routes[:min(i, 1)] }},
		{"the seed in all", 3, func(c *trio, _ int) []string { return c.routes[:1] }},
		{"itself alone", 1, func(c *trio, _ int) []string { return c.routes }},
		{"the one before", 3, func(c *trio, i int) []string { return c.routes[max(i-1, 0):i] }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cl := prepareOnTCP(t, c.n)
			next := 0
			cl.more = func(o *Options) {
				o.Route.Seeds = c.seeds(cl, next)
				next++
			}
			cl.startAll()
			cl.oneCluster()
			insist(t, "a bucket", func(done func(error)) {
				cl.servers[0].CreateStream("$G", bucket("b", c.n, api.FileStorage), noLimits, func(_ *Stream, _ bool, err error) { done(err) })
			})
			for i := range cl.servers {
				cl.putAnywhere(i, "KV_b", "$KV.b.k", fmt.Sprint(i))
			}
		})
	}
}

// The trap: two addresses of one server, or one address of several, counted as servers.
func TestAddressOfSeveralServersFoundsNothing(t *testing.T) {
	synctest.Test(t, testAddressOfSeveralServersFoundsNothing)
}

func testAddressOfSeveralServersFoundsNothing(t *testing.T) {
	c := prepareTrio(t, 2)
	balancer := c.newAddress()
	c.more = func(o *Options) {
		// The calls of each server get to the two in turn. With one turn for both, a server might meet only one of them.
		var calls atomic.Int64
		dial := o.Route.Dial
		o.Route.Seeds = []string{balancer}
		o.Route.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			if address == balancer {
				address = c.routes[calls.Add(1)%2]
			}
			return dial(ctx, address)
		}
	}
	c.start(0)
	c.start(1)
	time.Sleep(5 * time.Second) // Longer than a server listens before it founds a cluster alone.
	for i, s := range c.servers {
		select {
		case <-s.Formed():
			t.Errorf("server %d founded a cluster", i)
		default:
		}
		if line := s.joiner.WaitingFor(); !strings.Contains(line, "to several servers") {
			t.Errorf("server %d says: %s", i, line)
		}
	}
	for _, s := range c.servers {
		s.Close()
	}
}
