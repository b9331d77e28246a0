package auth

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

// recordingConn records the reason for its eviction.
type recordingConn struct{ evicted atomic.Pointer[error] }

func (c *recordingConn) Authorize(Identity) {}
func (c *recordingConn) Evict(reason error) { c.evicted.Store(&reason) }

func (c *recordingConn) expect(t *testing.T, want error) {
	t.Helper()
	var got error
	if p := c.evicted.Load(); p != nil {
		got = *p
	}
	if !errors.Is(got, want) {
		t.Errorf("evicted with %v, want %v", got, want)
	}
}

func limited(t *testing.T, l Limits) *Authenticator {
	return mustNew(t, Options{Accounts: map[string]Limits{GlobalAccount: l}})
}

func TestConnectionLimitUnderConcurrency(t *testing.T) {
	all := NewSessions(limited(t, Limits{Connections: 3, LeafNodes: 2}))
	for kind, want := range map[string]int64{Standard: 3, LeafNode: 2} {
		var admitted atomic.Int64
		var logins sync.WaitGroup
		for range 50 {
			logins.Go(func() {
				if _, _, err := all.Open(&Request{Type: kind}, new(recordingConn)); err == nil {
					admitted.Add(1)
				}
			})
		}
		logins.Wait()
		if admitted.Load() != want {
			t.Errorf("%s: %d admitted, want %d", kind, admitted.Load(), want)
		}
	}
}

func TestLoweredLimitEvictsNewest(t *testing.T) {
	all := NewSessions(limited(t, Limits{}))
	var older, newer recordingConn
	for _, c := range []*recordingConn{&older, &newer} {
		if _, _, err := all.Open(&Request{Type: LeafNode}, c); err != nil {
			t.Fatal(err)
		}
	}
	all.Reload(limited(t, Limits{LeafNodes: 1}))
	older.expect(t, nil)
	newer.expect(t, ErrTooManyConnections)
}

func TestReconnectingPeerCountsOnce(t *testing.T) {
	all := NewSessions(limited(t, Limits{LeafNodes: 1}))
	for _, c := range []struct {
		peer string
		want error
	}{{"a", nil}, {"a", nil}, {"b", ErrTooManyConnections}} {
		if _, _, err := all.Open(&Request{Type: LeafNode, PeerKey: c.peer}, new(recordingConn)); !errors.Is(err, c.want) {
			t.Errorf("peer %s: %v, want %v", c.peer, err, c.want)
		}
	}
}

// A reload that runs while a connection authenticates must not miss it.
func TestReloadDuringAuthentication(t *testing.T) {
	var all *Sessions
	account, op, lookup := signedAccount(t, 0)
	all = NewSessions(mustNew(t, Options{Operator: &Operator{TrustedKeys: op, Account: func(name string) string {
		all.Reload(mustNew(t, Options{Operator: &Operator{TrustedKeys: op, Account: func(string) string { return "" }}}))
		return lookup(name)
	}}}))
	var c recordingConn
	if _, err := all.OpenOutbound(account, &c); err != nil {
		t.Fatal(err)
	}
	c.expect(t, ErrAccountExpired)
}

func TestSessionExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		account, op, lookup := signedAccount(t, time.Now().Add(time.Hour).Unix())
		all := NewSessions(mustNew(t, Options{Operator: &Operator{TrustedKeys: op, Account: lookup}}))
		var c recordingConn
		if _, err := all.OpenOutbound(account, &c); err != nil {
			t.Fatal(err)
		}
		time.Sleep(59 * time.Minute)
		c.expect(t, nil)
		time.Sleep(2 * time.Minute)
		c.expect(t, ErrExpired)
	})
}

func signedAccount(t *testing.T, expires int64) (account string, trusted []string, lookup func(string) string) {
	op, opPublic := keyPair(t, nkeys.CreateOperator)
	_, account = keyPair(t, nkeys.CreateAccount)
	claims := jwt.NewAccountClaims(account)
	claims.Expires = expires
	token, err := claims.Encode(op)
	if err != nil {
		t.Fatal(err)
	}
	return account, []string{opPublic}, func(string) string { return token }
}

// A user who exists for a certificate has no password. Another port must not admit that user by name.
func TestCertificateUsersOnOtherPorts(t *testing.T) {
	bob := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{DNSNames: []string{"bob"}}}}
	users := []User{{Name: "alice"}, {Name: "bob"}, {Name: "web", Password: "pw"}}
	a := mustNew(t, Options{TLSMap: true, Users: users, Listeners: map[Listener]ListenerOptions{WebSocketListener: {}}})
	check(t, a, Request{Listener: WebSocketListener, User: "alice"}, "")
	check(t, a, Request{Listener: WebSocketListener, User: "alice", TLS: bob}, "")
	check(t, a, Request{Listener: WebSocketListener, TLS: bob}, "bob")
	check(t, a, Request{Listener: WebSocketListener, User: "web", Pass: "pw"}, "web")
	check(t, a, Request{User: "web", Pass: "pw"}, "")

	byName := mustNew(t, Options{Users: users, NoAuthUser: "alice"})
	id := check(t, byName, Request{Listener: LeafListener, User: "alice", TLS: bob}, "alice")
	mapping := mustNew(t, Options{Users: users, NoAuthUser: "alice", Listeners: map[Listener]ListenerOptions{LeafListener: {TLSMap: true}}})
	check(t, mapping, Request{Listener: LeafListener, TLS: bob}, "bob")
	if _, ok := mapping.Renew(id); ok {
		t.Error("a login by name survives turning on verify_and_map")
	}
}

func TestRouteCertificateNames(t *testing.T) {
	p := RoutePolicy{CheckHosts: true, KnownHosts: []string{"n1.nats.example", "solo"}}
	for name, want := range map[string]bool{
		"n1.nats.example": true, "N1.Nats.Example": true, "*.nats.example": true, "solo": true,
		"n2.nats.example": false, "*.example": false, "n1.*.example": false, "*.": false, "*.solo": false,
	} {
		if err := p.CheckCertificate([]*x509.Certificate{{DNSNames: []string{name}}}); (err == nil) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A user without a password stands for a certificate as soon as any port can select it by one.
func TestNameAloneOnEveryPairOfPorts(t *testing.T) {
	types := map[Listener]string{ClientListener: Standard, WebSocketListener: WebSocket, LeafListener: LeafNode}
	users := []User{{Name: "alice"}, {Name: "guest"}, {Name: "web", Password: "pw"}}
	options := func(mapping ...Listener) Options {
		return Options{Users: users, NoAuthUser: "guest", TLSMap: slices.Contains(mapping, ClientListener), Listeners: map[Listener]ListenerOptions{
			WebSocketListener: {TLSMap: slices.Contains(mapping, WebSocketListener)},
			LeafListener:      {TLSMap: slices.Contains(mapping, LeafListener)},
		}}
	}
	before := mustNew(t, options())
	for mapping := range types {
		a := mustNew(t, options(mapping))
		for port, ctype := range types {
			if port == mapping {
				continue
			}
			for _, c := range []struct{ user, pass, want string }{{"alice", "", ""}, {"guest", "", "guest"}, {"", "", "guest"}, {"web", "pw", "web"}} {
				r := Request{Listener: port, Type: ctype, User: c.user, Pass: c.pass}
				check(t, a, r, c.want)
				if _, ok := a.Renew(check(t, before, r, cmp.Or(c.user, "guest"))); ok != (c.want != "") {
					t.Errorf("%q on %s is valid after %s maps certificates: %v", c.user, ctype, types[mapping], ok)
				}
			}
		}
	}

	// The client port may trust another CA, so its certificates do not stand in for those of the mapping port.
	alice := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{DNSNames: []string{"alice"}}}}
	check(t, mustNew(t, options(LeafListener)), Request{Type: Standard, User: "alice", TLS: alice}, "")

	// These mapping ports cannot select the user.
	o := options(LeafListener)
	o.Users = []User{{Name: "alice", ConnectionTypes: []string{Standard}}, {Name: "guest"}}
	check(t, mustNew(t, o), Request{Type: Standard, User: "alice"}, "alice")
	o = options()
	o.Listeners[LeafListener] = ListenerOptions{TLSMap: true, Users: []User{{Name: "alice"}}}
	check(t, mustNew(t, o), Request{Type: Standard, User: "alice"}, "alice")

	// The exemption of no_auth_user applies only on the ports where it is in effect.
	o = options(LeafListener)
	o.Listeners[WebSocketListener] = ListenerOptions{NoAuthUser: "alice"}
	check(t, mustNew(t, o), Request{Listener: WebSocketListener, Type: WebSocket, User: "alice"}, "alice")
	check(t, mustNew(t, o), Request{Listener: WebSocketListener, Type: WebSocket, User: "guest"}, "")
	check(t, mustNew(t, o), Request{Type: Standard, User: "alice"}, "")
}

// A mapped certificate replaces the route's user name, but never its password.
func TestRouteCredentialsWithMappedCertificate(t *testing.T) {
	for _, c := range []struct {
		policy RoutePolicy
		want   bool
	}{
		{RoutePolicy{User: "r", MapUser: true}, true},
		{RoutePolicy{User: "r"}, false},
		{RoutePolicy{User: "r", Password: "pw", MapUser: true}, false},
	} {
		if got := c.policy.Accepts("", ""); got != c.want {
			t.Errorf("%+v accepts a peer without credentials: %v", c.policy, got)
		}
	}
}

// A certificate selects its user, but does not replace that user's password.
func TestMappedUserNeedsItsPassword(t *testing.T) {
	bob := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{DNSNames: []string{"bob"}}}}
	with := func(password string) *Authenticator {
		return mustNew(t, Options{TLSMap: true, Users: []User{{Name: "bob", Password: password}, {Name: "alice", Password: "other"}},
			Listeners: map[Listener]ListenerOptions{WebSocketListener: {}, LeafListener: {TLSMap: true}}})
	}
	a := with("pw")
	for _, port := range []Listener{ClientListener, WebSocketListener, LeafListener} {
		check(t, a, Request{Listener: port, TLS: bob}, "")
		check(t, a, Request{Listener: port, TLS: bob, User: "bob", Pass: "other"}, "")
		id := check(t, a, Request{Listener: port, TLS: bob, User: "bob", Pass: "pw"}, "bob")
		if _, ok := with("pw").Renew(id); !ok {
			t.Errorf("port %d: the login does not survive a reload", port)
		}
		if _, ok := with("new").Renew(id); ok {
			t.Errorf("port %d: the login survives a change of the password", port)
		}
		if _, ok := a.Renew(check(t, with(""), Request{Listener: port, TLS: bob}, "bob")); ok {
			t.Errorf("port %d: the login survives the addition of a password", port)
		}
	}
	check(t, a, Request{TLS: bob, Pass: "pw"}, "bob")
	check(t, a, Request{TLS: bob, User: "alice", Pass: "other"}, "")
}
