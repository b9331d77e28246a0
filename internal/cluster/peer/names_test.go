package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// resolving gives every name the simulated addresses of servers 2 and 3.
func resolving(onNetwork func(*Options)) func(*Options) {
	return func(o *Options) {
		onNetwork(o)
		o.Resolve = func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("127.0.1.3"), netip.MustParseAddr("::ffff:127.0.1.2")}, nil
		}
	}
}

// routeLogin presents a password only for the route kv.test:6222.
type routeLogin struct{ certificateLogin }

func (*routeLogin) Credentials(address string) (user, password string) {
	return "", map[string]string{"kv.test:6222": "secret"}[address]
}
func (*routeLogin) Accepts(_, password string) bool { return password == "secret" }

func TestDialEachUsesTheRoutesCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		onNetwork := resolving(simulated())
		var all []*Transport
		for id := range uint64(3) {
			all = append(all, listen(t, id+1, newRecorder(), func(o *Options) { onNetwork(o); o.Login = &routeLogin{} }))
		}
		a := all[0]
		a.DialEach([]string{"kv.test:6222"}, time.Second)
		eventually(t, "both servers", func() bool { return a.Reachable(2) && a.Reachable(3) })

		all[2].Close()
		time.Sleep(time.Second)
		a.DialEach(nil, time.Second)
		a.DialOnly(nil)
		time.Sleep(time.Second)
		a.mu.Lock()
		targets := len(a.mu.targets)
		a.mu.Unlock()
		if !a.Reachable(2) || targets != 1 {
			t.Errorf("only the connected address must stay: reachable %t, %d targets", a.Reachable(2), targets)
		}
	})
}

func TestDialEachGivesTLSTheName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var name atomic.Pointer[string]
		cfg := &tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			name.Store(&h.ServerName)
			return nil, errors.New("no certificate")
		}}
		onNetwork := resolving(simulated())
		secured := func(o *Options) { onNetwork(o); o.TLS = func() *tls.Config { return cfg } }
		listen(t, 2, newRecorder(), secured)
		listen(t, 1, newRecorder(), secured).DialEach([]string{"kv.test:6222"}, time.Second)
		eventually(t, "a TLS handshake", func() bool { return name.Load() != nil })
		if *name.Load() != "kv.test" {
			t.Errorf("the server name is %q", *name.Load())
		}
	})
}

func TestLinkLocalAddressesAreNotTakenForServers(t *testing.T) {
	for answer, want := range map[string]string{
		"127.0.1.2 fe80::1 fe80::2":           "[invalid IP]", // The route as written.
		"fe80::1 fe80::2":                     "[invalid IP]",
		"127.0.1.2 fe80::1 127.0.1.3 fe80::2": "[127.0.1.2 127.0.1.3]",
	} {
		synctest.Test(t, func(t *testing.T) {
			onNetwork := simulated()
			a := listen(t, 1, newRecorder(), func(o *Options) {
				onNetwork(o)
				o.Resolve = func(context.Context, string) (ips []netip.Addr, err error) {
					for ip := range strings.FieldsSeq(answer) {
						ips = append(ips, netip.MustParseAddr(ip))
					}
					return ips, nil
				}
			})
			a.DialEach([]string{"kv.test:6222"}, time.Second)
			synctest.Wait()
			all, resolved := a.Addresses("kv.test:6222")
			var ips []netip.Addr
			for _, address := range all {
				ips = append(ips, address.IP)
			}
			if got := fmt.Sprint(ips); got != want || !resolved {
				t.Errorf("%s: addresses %s, want %s; resolved: %t", answer, got, want, resolved)
			}
		})
	}
}
