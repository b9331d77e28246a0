package dial

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

var healthy, refusing, dropping, hung, denying = server{}, server{refuses: true}, server{drops: true}, server{hung: true}, server{denies: true}

func TestAddressesOfANameRace(t *testing.T) {
	for name, c := range map[string]struct {
		servers []server
		took    time.Duration
		server  int // 0 if the connect fails
		err     error
	}{
		"healthy":           {[]server{healthy, healthy, healthy}, 0, 1, nil},
		"refusing":          {[]server{refusing, refusing, healthy}, 0, 3, nil},
		"dropping":          {[]server{dropping, healthy, healthy}, 250 * ms, 2, nil},
		"hung":              {[]server{hung, hung, healthy}, 500 * ms, 3, nil},
		"dropping and hung": {[]server{dropping, hung, healthy}, 500 * ms, 3, nil},
		"slow first":        {[]server{{delay: 4900 * ms}, hung, refusing}, 4900 * ms, 1, nil},
		"slow last":         {[]server{hung, hung, {delay: 4900 * ms}}, 5400 * ms, 3, nil},
		"all hung":          {[]server{hung, hung, hung}, 5500 * ms, 0, os.ErrDeadlineExceeded},
		"all refusing":      {[]server{refusing, refusing, refusing}, 0, 0, nats.ErrNoServers},
	} {
		for _, websocket := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", WebSocket ", websocket), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					n, began := newNetwork(t, c.servers...), time.Now()
					n.websocket = websocket
					nc, err := n.connect(t, n.url("all"), Install)
					if took := time.Since(began); took != c.took || !errors.Is(err, c.err) {
						t.Fatalf("error %v after %s; want %v after %s", err, took, c.err, c.took)
					}
					if err == nil && nc.ConnectedServerName() != fmt.Sprint("127.0.0.", c.server) {
						t.Errorf("connected to %s", nc.ConnectedServerName())
					}
				})
			})
		}
	}
}

func TestPreparedDialerFindsTheOtherAddresses(t *testing.T) {
	bubble(t, func(t *testing.T) {
		newNetwork(t)
		for url, want := range map[string]int{"all": 3, "tls://user:password@all:4222": 3, "all:1": 1, "127.0.0.2": 1} {
			o := &nats.Options{Servers: []string{url}}
			Prepare(o)
			if got := o.CustomDialer.(*dialer).siblings(t.Context(), "127.0.0.2:4222"); len(got) != want || got[0] != "127.0.0.2:4222" {
				t.Errorf("%s: %v", url, got)
			}
		}
	})
}

// The client is on the first server when the servers change, and that one closes the connection.
func TestReconnectsRace(t *testing.T) {
	for name, c := range map[string]struct {
		websocket bool
		servers   []server
		later     []server // after half a second
		took      time.Duration
		server    int
	}{
		"next":                   {servers: []server{healthy, healthy, healthy}, server: 2},
		"dropping":               {servers: []server{refusing, dropping, healthy}, took: 250 * ms, server: 3},
		"hung":                   {servers: []server{hung, hung, healthy}, took: 250 * ms, server: 3},
		"denying":                {servers: []server{healthy, denying, dropping, healthy}, took: 250 * ms, server: 4},
		"distant":                {servers: []server{healthy, {delay: 900 * ms}, refusing}, took: 900 * ms, server: 2},
		"slow":                   {servers: []server{refusing, {delay: 4900 * ms}, hung}, took: 4900 * ms, server: 2},
		"balancer":               {servers: []server{healthy, dropping, dropping, dropping}, took: time.Second, server: 1},
		"only the first is left": {servers: []server{healthy, refusing, refusing}, took: nats.DefaultReconnectWait, server: 1},
		"fails at first": {servers: []server{dropping, refusing, dropping}, later: []server{dropping, healthy, dropping},
			took: time.Second, server: 2},
		"denies at first": {servers: []server{dropping, denying, dropping}, later: []server{dropping, healthy, dropping},
			took: 1250 * ms, server: 2},
		"WebSocket, hung":     {websocket: true, servers: []server{hung, hung, healthy}, took: 250 * ms, server: 3},
		"WebSocket, balancer": {websocket: true, servers: []server{healthy, dropping, hung}, took: 1500 * ms, server: 1},
		"WebSocket, slow":     {websocket: true, servers: []server{refusing, {delay: 4900 * ms}, refusing}, took: 7150 * ms, server: 2},
	} {
		for mode, option := range map[string]nats.Option{"installed": Install, "prepared": prepare} {
			t.Run(name+", "+mode, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					n, reconnected := newNetwork(t), make(chan time.Time, 1)
					n.websocket = c.websocket
					nc := must(n.connect(t, n.urls(len(c.servers)), nats.ReconnectHandler(func(*nats.Conn) { reconnected <- time.Now() }), option))
					synctest.Wait()
					must(nc.RTT())
					n.set(c.servers...)
					if c.later != nil {
						time.AfterFunc(500*ms, func() { n.set(c.later...) })
					}
					began := time.Now()
					n.peer().Close()
					took, ip := (<-reconnected).Sub(began), fmt.Sprint("127.0.0.", c.server)
					if took != c.took || nc.ConnectedServerName() != ip || !slices.Contains([]string{"nats://" + ip + ":1", "ws://" + ip + ":1"}, nc.ConnectedUrl()) {
						t.Errorf("on %s as %s after %s; want %s after %s", nc.ConnectedServerName(), nc.ConnectedUrl(), took, ip, c.took)
					}
				})
			})
		}
	}
}

func TestMovesVisitEveryServer(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := newNetwork(t)
		nc := must(n.connect(t, n.urls(3), Install))
		for range 4 {
			nc.ForceReconnect()
			synctest.Wait()
		}
		if got := fmt.Sprint(n.dials); got != "[127.0.0.1 127.0.0.2 127.0.0.3 127.0.0.1 127.0.0.2]" {
			t.Error(got)
		}
	})
}

func TestReconnectsPauseAndGiveUpAsWithoutTheDialer(t *testing.T) {
	for _, s := range []server{refusing, denying} {
		bubble(t, func(t *testing.T) {
			n, closed := newNetwork(t), make(chan time.Time, 1)
			must(n.connect(t, n.urls(3), nats.MaxReconnects(10), nats.ReconnectWait(time.Second),
				nats.ClosedHandler(func(*nats.Conn) { closed <- time.Now() }), Install))
			n.set(s, s, s)
			began := time.Now()
			n.peer().Close()
			if took := (<-closed).Sub(began); took < 9*time.Second || took > 11*time.Second || len(n.dials) < 30 || len(n.dials) > 31 {
				t.Errorf("%+v: gave up after %s and %d dials", s, took, len(n.dials))
			}
		})
	}
}

func TestCustomReconnectDelayMayUseTheConnection(t *testing.T) {
	for _, s := range []server{refusing, denying, dropping} {
		for _, option := range []nats.Option{Install, prepare} {
			bubble(t, func(t *testing.T) {
				n, reconnected := newNetwork(t), make(chan time.Time, 1)
				var nc *nats.Conn
				var attempts []int
				delay := func(attempt int) time.Duration {
					if !nc.IsReconnecting() { // It takes the connection's lock.
						t.Error("the connection is not reconnecting")
					}
					attempts = append(attempts, attempt)
					if attempt == 3 {
						n.set(healthy, healthy, healthy)
					}
					return time.Minute
				}
				nc = must(n.connect(t, n.urls(3), nats.CustomReconnectDelay(delay),
					nats.ReconnectHandler(func(*nats.Conn) { reconnected <- time.Now() }), option))
				synctest.Wait()
				must(nc.RTT())
				for range 2 {
					attempts = nil
					n.set(s, s, s)
					began := time.Now()
					n.peer().Close()
					if took := (<-reconnected).Sub(began); took < 3*time.Minute || took > 4*time.Minute || !slices.Equal(attempts, []int{1, 2, 3}) {
						t.Errorf("%+v: reconnected after %s and the attempts %v", s, took, attempts)
					}
					synctest.Wait() // nats.go flushes after it has reconnected.
				}
				n.set(healthy, dropping, dropping)
				began := time.Now()
				n.peer().Close()
				if took := (<-reconnected).Sub(began); took > time.Second {
					t.Errorf("%+v: silent servers delayed the reconnect by %s", s, took)
				}
				synctest.Wait()
			})
		}
	}
}
