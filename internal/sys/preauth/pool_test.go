package preauth

import (
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// client is a connection that has endless input, and records whether it was closed.
type client struct {
	net.Conn
	ip     string
	ticket *Ticket
	closed atomic.Bool
}

func (c *client) RemoteAddr() net.Addr       { return &net.TCPAddr{IP: net.ParseIP(c.ip), Port: 1} }
func (c *client) Read(p []byte) (int, error) { return len(p), nil }
func (c *client) Close() error               { c.closed.Store(true); return nil }
func (c *client) send(n int)                 { c.ticket.Meter(c).Read(make([]byte, n)) }

func admit(p *Pool, ips ...string) (all []*client) {
	for _, ip := range ips {
		c := &client{ip: ip}
		c.ticket = p.Admit(c)
		all = append(all, c)
	}
	return all
}

func newPool(connections int64) *Pool {
	return NewPool("test", Limits{Connections: connections, InputBytes: 100, Grace: time.Second}, slog.New(slog.DiscardHandler))
}

// wantClosed checks a pattern with an x for each closed connection and a dot for each open one.
func wantClosed(t *testing.T, all []*client, want string) {
	t.Helper()
	synctest.Wait()
	got := ""
	for _, c := range all {
		got += map[bool]string{true: "x", false: "."}[c.closed.Load()]
	}
	if got != want {
		t.Errorf("closed %s, want %s", got, want)
	}
}

func TestEvictsOldestOfBusiestSourceAfterGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, begun := newPool(4), time.Now()
		all := admit(p, "192.0.2.1", "2001:db8::1", "2001:db8::2", "192.0.2.2", "192.0.2.3")
		wantClosed(t, all, ".x...")
		if waited := time.Since(begun); waited != time.Second {
			t.Errorf("waited %s, want the grace period", waited)
		}
		for _, c := range all {
			c.ticket.Release()
			c.ticket.Release()
		}
		if p.mu.total != (usage{}) || p.mu.closing != 0 || len(p.mu.sources) != 0 {
			t.Errorf("left over: %v, %d closing, %d sources", p.mu.total, p.mu.closing, len(p.mu.sources))
		}
	})
}

func TestSlowLoginsAreNotEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, begun := newPool(4), time.Now()
		var all []*client
		for i := range 20 { // The checks finish one after another, each slower than the grace period.
			c := admit(p, "192.0.2.1")[0]
			c.ticket.AwaitVerdict(time.Now().Add(time.Minute))
			time.AfterFunc(time.Until(begun.Add(time.Duration(i+1)*3*time.Second)), c.ticket.Release)
			all = append(all, c)
		}
		time.Sleep(time.Minute)
		wantClosed(t, all, strings.Repeat(".", 20))
	})
}

func TestRepeatedRequestsDoNotBlockThePort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, begun := newPool(4), time.Now()
		all := admit(p, "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.1")
		for _, c := range all {
			c.ticket.AwaitVerdict(time.Now().Add(time.Minute)) // A login that fails.
			c.ticket.renew()
		}
		admit(p, "192.0.2.2")
		wantClosed(t, all, "x...")
		if time.Since(begun) != 0 {
			t.Errorf("waited %s", time.Since(begun))
		}
	})
}

func TestAdmitWaitsForEvictedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool(1)
		all := admit(p, "192.0.2.1", "192.0.2.1")
		begun := time.Now()
		time.AfterFunc(time.Minute, all[0].ticket.Release)
		admit(p, "192.0.2.1")
		if time.Since(begun) != time.Minute {
			t.Errorf("waited %s", time.Since(begun))
		}
	})
}

func TestInputEvictsLargeSenders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := admit(newPool(10), "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.1")
		all[0].ticket.Release()
		all[1].send(90)
		all[1].ticket.renew()
		for i, n := range []int{1000, 0, 5, 60, 60} {
			all[i].send(n)
		}
		wantClosed(t, all, "...x.")
		if _, err := all[3].ticket.Meter(all[3]).Read(make([]byte, 1)); err == nil {
			t.Error("an evicted connection can still be read")
		}
	})
}

func TestInputWaitsForEvictedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all, begun := admit(newPool(10), "192.0.2.1", "192.0.2.1"), time.Now()
		all[0].send(200)
		time.AfterFunc(time.Minute, all[0].ticket.Release)
		all[1].send(1)
		if time.Since(begun) != time.Minute {
			t.Errorf("waited %s", time.Since(begun))
		}
	})
}

func TestUnreadResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := admit(newPool(10), "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.1")
		all[0].ticket.HoldOutput(1 << 30)()
		for _, c := range all[1:] {
			c.ticket.HoldOutput(1 << 30)
		}
		wantClosed(t, all, ".x....")
	})
}
