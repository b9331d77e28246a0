package compat

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// calloutSubject is where servers ask who a client is.
const calloutSubject = "$SYS.REQ.USER.AUTH"

// keyPair is a key with its public part.
type keyPair struct {
	nkeys.KeyPair
	public string
}

func newKey(t *testing.T, kind nkeys.PrefixByte) keyPair {
	t.Helper()
	k, err := nkeys.CreatePair(kind)
	must(t, err)
	public, err := k.PublicKey()
	must(t, err)
	return keyPair{k, public}
}

// desk answers for a service that decides who may connect.
type desk struct {
	t      *testing.T
	issuer keyPair
	box    keyPair       // Opens what servers ask, if they encrypt it.
	users  nkeys.KeyPair // Signs users in place of the issuer: the account that they are put into, in operator mode.
	asked  atomic.Int64
}

// question is one request to a desk.
type question struct {
	*jwt.AuthorizationRequestClaims
	msg *nats.Msg
}

// serve has decide answer requests that reach a client of the callout account.
func (d *desk) serve(nc *nats.Conn, decide func(q question) []byte) {
	d.t.Helper()
	_, err := nc.QueueSubscribe(calloutSubject, "desk", func(m *nats.Msg) {
		d.asked.Add(1)
		if d.box.KeyPair != nil {
			var err error
			if m.Data, err = d.box.Open(m.Data, m.Header.Get("Nats-Server-Xkey")); err != nil {
				d.t.Errorf("what the server asks cannot be decrypted: %v", err)
				return
			}
		}
		claims, err := jwt.DecodeAuthorizationRequestClaims(string(m.Data))
		if err != nil {
			d.t.Errorf("what the server asks cannot be read: %v", err)
			return
		}
		if answer := decide(question{claims, m}); answer != nil {
			_ = m.Respond(answer)
		}
	})
	must(d.t, err)
	must(d.t, nc.Flush())
}

// user is the JWT of the user that the server wants to hear of.
func (d *desk) user(q question, account string, change func(*jwt.UserClaims)) string {
	u := jwt.NewUserClaims(q.UserNkey)
	u.Name, u.Audience = q.ConnectOptions.Username, account
	if change != nil {
		change(u)
	}
	by := d.users
	if by == nil {
		by = d.issuer
	}
	token, err := u.Encode(by)
	must(d.t, err)
	return token
}

// sign is an answer to a request.
func (d *desk) sign(q question, user, refusal string, change func(*jwt.AuthorizationResponseClaims)) []byte {
	r := jwt.NewAuthorizationResponseClaims(q.UserNkey)
	r.Audience, r.Jwt, r.Error = q.Server.ID, user, refusal
	if change != nil {
		change(r)
	}
	token, err := r.Encode(d.issuer)
	must(d.t, err)
	return []byte(token)
}

func (d *desk) admit(q question, account string) []byte {
	return d.sign(q, d.user(q, account, nil), "", nil)
}

// tryConnect connects a client that does not try twice.
func tryConnect(t *testing.T, s *process.Server, o ...nats.Option) (*nats.Conn, error) {
	nc, err := nats.Connect(s.URL(), append([]nats.Option{nats.MaxReconnects(0), nats.Timeout(wait)}, o...)...)
	if err == nil {
		t.Cleanup(nc.Close)
	}
	return nc, err
}

// calloutConfig has a service of the account AUTH decide who belongs to A or B. Who has no name is the probe of
// whoever starts the server.
func calloutConfig(issuer, more string) string {
	return fmt.Sprintf(`accounts {
  AUTH { users: [{user: auth, password: auth}] }
  PROBE { users: [{user: probe, password: probe}], jetstream: enabled }
  A { users: [{user: known, password: known}], jetstream: enabled }
  B { jetstream: enabled }
}
no_auth_user: probe
authorization {
  timeout: 4s
  auth_callout { issuer: %s, account: AUTH, auth_users: [auth, probe]
    %s }
}`, issuer, more)
}

func TestCallout(t *testing.T) {
	t.Parallel()
	d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount)}
	stranger := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount)}
	ws, err := port.Address()
	must(t, err)
	s := process.New(t, calloutConfig(d.issuer.public, "")+fmt.Sprintf("\nwebsocket { listen: %q, no_tls: true }", ws))

	if _, err := tryConnect(t, s, nats.UserInfo("early", "x")); err == nil {
		t.Error("let in though nobody decides")
	}

	service, err := tryConnect(t, s, nats.UserInfo("auth", "auth"))
	must(t, err)
	var old []byte // An answer that was good once.
	answers := map[string]func(question) []byte{
		"good": func(q question) []byte {
			old = d.admit(q, "A")
			return old
		},
		"known":    func(q question) []byte { return d.admit(q, "B") },
		"refused":  func(q question) []byte { return d.sign(q, "", "not today", nil) },
		"empty":    func(question) []byte { return []byte{} },
		"rubbish":  func(question) []byte { return []byte("eyJrubbish") },
		"silent":   func(question) []byte { return nil },
		"replayed": func(question) []byte { return old },
		"stranger": func(q question) []byte { return stranger.admit(q, "A") },
		"stranger's user": func(q question) []byte {
			return d.sign(q, stranger.user(q, "A", nil), "", nil)
		},
		"other server": func(q question) []byte {
			return d.sign(q, d.user(q, "A", nil), "", func(r *jwt.AuthorizationResponseClaims) {
				r.Audience = newKey(t, nkeys.PrefixByteServer).public
			})
		},
		"other user": func(q question) []byte {
			other := q
			claims := *q.AuthorizationRequestClaims
			claims.UserNkey = newKey(t, nkeys.PrefixByteUser).public
			other.AuthorizationRequestClaims = &claims
			return d.sign(q, d.user(other, "A", nil), "", nil)
		},
		"expired": func(q question) []byte {
			return d.sign(q, d.user(q, "A", nil), "", func(r *jwt.AuthorizationResponseClaims) { r.Expires = time.Now().Unix() - 2 })
		},
		"expired user": func(q question) []byte {
			return d.sign(q, d.user(q, "A", func(u *jwt.UserClaims) { u.Expires = time.Now().Unix() - 2 }), "", nil)
		},
		"no account":      func(q question) []byte { return d.admit(q, "") },
		"unknown account": func(q question) []byte { return d.admit(q, "Z") },
		"other connection": func(q question) []byte {
			return d.sign(q, d.user(q, "A", func(u *jwt.UserClaims) { u.AllowedConnectionTypes.Add("WEBSOCKET") }), "", nil)
		},
		"account of another": func(q question) []byte {
			return d.sign(q, d.user(q, "A", func(u *jwt.UserClaims) { u.IssuerAccount = stranger.issuer.public }), "", nil)
		},
		"limited": func(q question) []byte {
			return d.sign(q, d.user(q, "A", func(u *jwt.UserClaims) {
				u.Pub.Allow.Add("ok.>")
				u.Sub.Allow.Add("_INBOX.>", "ok.>")
				u.Pub.Allow.Add("$SYS.REQ.USER.INFO")
			}), "", nil)
		},
		"brief": func(q question) []byte {
			return d.sign(q, d.user(q, "A", func(u *jwt.UserClaims) { u.Expires = time.Now().Unix() + 3 }), "", nil)
		},
	}
	d.serve(service, func(q question) []byte {
		kind := "nats"
		if q.ConnectOptions.Name == "browser" {
			kind = "websocket"
		}
		switch {
		case q.ConnectOptions.Password != "x" && q.ConnectOptions.Username != "known",
			q.ClientInformation.Host != "127.0.0.1", q.ClientInformation.Kind != "Client", q.ClientInformation.Type != kind,
			q.ClientInformation.User != q.ConnectOptions.Username, q.ConnectOptions.Lang != "go", q.Server.Name != "compat",
			q.Audience != "nats-authorization-request", q.Issuer != q.Server.ID, q.Expires == 0:
			t.Errorf("asked %+v", q.AuthorizationRequestClaims)
		}
		return answers[q.ConnectOptions.Username](q)
	})

	account := func(nc *nats.Conn) string {
		m, err := nc.Request("$SYS.REQ.USER.INFO", nil, wait)
		must(t, err)
		return string(m.Data)
	}
	t.Run("good", func(t *testing.T) {
		nc, err := tryConnect(t, s, nats.UserInfo("good", "x"))
		must(t, err)
		if who := account(nc); !strings.Contains(who, `"account":"A"`) || !strings.Contains(who, `"user":"good"`) {
			t.Errorf("let in as %s", who)
		}
	})
	t.Run("known", func(t *testing.T) { // The service decides about users of the file, too.
		nc, err := tryConnect(t, s, nats.UserInfo("known", "known"))
		must(t, err)
		if who := account(nc); !strings.Contains(who, `"account":"B"`) {
			t.Errorf("let in as %s", who)
		}
	})
	for name := range answers { // order: each connects alone
		switch name {
		case "good", "known", "limited", "brief", "silent":
			continue
		}
		t.Run(name, func(t *testing.T) {
			if _, err := tryConnect(t, s, nats.UserInfo(name, "x")); !errors.Is(err, nats.ErrAuthorization) {
				t.Errorf("error %v", err)
			}
		})
	}
	t.Run("event", func(t *testing.T) { // The owners of the service's account hear whom it has not let in, and why.
		events := listen(t, service, "$SYS.ACCOUNT.CLIENT.AUTH.ERR")
		_, err := tryConnect(t, s, nats.UserInfo("refused", "x"), nats.Name("told of"))
		wantErr(t, err, nats.ErrAuthorization)
		about := 0 // Those before may come late.
		for end := time.Now().Add(wait); about == 0 && time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			events.mu.Lock()
			for _, m := range events.all {
				if read(t, m).Client.Name == "told of" {
					about++
				}
			}
			events.mu.Unlock()
		}
		equal(t, "events", about, 1)
	})
	t.Run("silent", func(t *testing.T) {
		begun := time.Now()
		_, err := tryConnect(t, s, nats.UserInfo("silent", "x"))
		if took := time.Since(begun); err == nil || took < 3800*time.Millisecond || took > 7*time.Second {
			t.Errorf("error %v after %v", err, took)
		}
	})
	t.Run("limited", func(t *testing.T) {
		denied := make(chan error, 8)
		nc, err := tryConnect(t, s, nats.UserInfo("limited", "x"), nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { denied <- err }))
		must(t, err)
		must(t, nc.Publish("ok.x", nil))
		must(t, nc.Publish("no.x", nil))
		must(t, nc.Flush())
		if err := <-denied; !strings.Contains(err.Error(), `"no.x"`) || len(denied) != 0 {
			t.Errorf("%v and %d others", err, len(denied))
		}
	})
	t.Run("brief", func(t *testing.T) {
		gone := make(chan struct{})
		_, err := tryConnect(t, s, nats.UserInfo("brief", "x"), nats.ClosedHandler(func(*nats.Conn) { close(gone) }))
		must(t, err)
		select {
		case <-gone:
		case <-time.After(wait):
			t.Error("the user has expired and is still there")
		}
	})
	t.Run("websocket", func(t *testing.T) {
		nc, err := nats.Connect("ws://"+ws, nats.Name("browser"), nats.UserInfo("other connection", "x"))
		must(t, err)
		defer nc.Close()
		if who := account(nc); !strings.Contains(who, `"account":"A"`) {
			t.Errorf("let in as %s", who)
		}
		if _, err := nats.Connect("ws://"+ws, nats.Name("browser"), nats.UserInfo("refused", "x")); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("error %v", err)
		}
	})
	t.Run("exempt", func(t *testing.T) { // An exempt user is known by the file alone.
		before := d.asked.Load()
		if _, err := tryConnect(t, s, nats.UserInfo("auth", "wrong")); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("error %v", err)
		}
		equal(t, "questions", d.asked.Load()-before, 0)
	})
	t.Run("forged question", func(t *testing.T) { // Only servers ask.
		denied := make(chan error, 8)
		nc, err := tryConnect(t, s, nats.UserInfo("auth", "auth"), nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { denied <- err }))
		must(t, err)
		must(t, nc.Publish(calloutSubject, []byte("who am I")))
		must(t, nc.Flush())
		select {
		case err := <-denied:
			if !strings.Contains(err.Error(), calloutSubject) {
				t.Error(err)
			}
		case <-time.After(wait):
			t.Error("allowed")
		}
	})
}

// A client whose service is away is told that it took too long. After an authorization violation, which the reference
// answers, clients give up for good at the second time. A service that is back in time serves those who wait.
func TestPromiseCalloutAwaited(t *testing.T) {
	t.Parallel()
	d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount)}
	s := process.New(t, calloutConfig(d.issuer.public, ""))
	if _, err := tryConnect(t, s, nats.UserInfo("u", "x")); err == nil || !strings.Contains(err.Error(), "Authentication Timeout") {
		t.Errorf("error %v", err)
	}
	in := make(chan error)
	for range 20 {
		go func() {
			nc, err := nats.Connect(s.URL(), nats.UserInfo("u", "x"), nats.Timeout(wait))
			if err == nil {
				nc.Close()
			}
			in <- err
		}()
	}
	time.Sleep(500 * time.Millisecond)
	service, err := tryConnect(t, s, nats.UserInfo("auth", "auth"))
	must(t, err)
	d.serve(service, func(q question) []byte { return d.admit(q, "A") })
	for range 20 {
		must(t, <-in)
	}
}

// The service is found wherever it is connected, and encryption keeps the passwords of clients for it alone.
func TestClusterCallout(t *testing.T) {
	t.Parallel()
	d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount), box: newKey(t, nkeys.PrefixByteCurve)}
	servers := process.NewCluster(t, 3, calloutConfig(d.issuer.public, "xkey: "+d.box.public))
	decide := func(q question) []byte {
		if q.ConnectOptions.Username == "plain" {
			return d.admit(q, "A")
		}
		sealed, err := d.box.Seal(d.admit(q, "A"), q.Server.XKey)
		must(t, err)
		return sealed
	}
	first, err := tryConnect(t, servers[0], nats.UserInfo("auth", "auth"), nats.IgnoreDiscoveredServers())
	must(t, err)
	d.serve(first, decide)
	others := func(password string) (in int) {
		for i, s := range servers {
			for _, user := range []string{"sealed", "plain"} {
				if _, err := tryConnect(t, s, nats.UserInfo(user, password), nats.IgnoreDiscoveredServers()); err != nil {
					t.Errorf("%s at server %d: %v", user, i, err)
				} else {
					in++
				}
			}
		}
		return in
	}
	spread(t, first, servers, nats.UserInfo("auth", "auth")) // The reference does not wait until all servers know of the service.
	equal(t, "clients", others("x"), 6)
	second, err := tryConnect(t, servers[1], nats.UserInfo("auth", "auth"), nats.IgnoreDiscoveredServers())
	must(t, err)
	d.serve(second, decide)
	must(t, first.Drain())
	eventually(t, "the first service has gone", first.IsClosed)
	spread(t, second, servers, nats.UserInfo("auth", "auth"))
	spread(t, servers[0].Connect(t, nats.UserInfo("auth", "auth")), servers, nats.UserInfo("auth", "auth")) // And of the end of the first.
	equal(t, "clients with another service", others("y"), 6)
	asked := d.asked.Load()
	if asked != 12 {
		t.Errorf("asked %d times about 12 clients", asked)
	}
}

// Who was let in by a service stays when the configuration is read again, unless the service may not decide any more.
// The reference closes all connections of that kind.
func TestPromiseCalloutReload(t *testing.T) {
	t.Parallel()
	d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount)}
	config := func(issuer keyPair) string { return calloutConfig(issuer.public, "") }
	s := process.New(t, config(d.issuer))
	service, err := tryConnect(t, s, nats.UserInfo("auth", "auth"))
	must(t, err)
	d.serve(service, func(q question) []byte { return d.admit(q, "A") })
	gone := make(chan struct{})
	nc, err := tryConnect(t, s, nats.UserInfo("u", "x"), nats.ClosedHandler(func(*nats.Conn) { close(gone) }))
	must(t, err)
	file := filepath.Join(s.Dir, "server.conf")
	reload := func(old, next string, times int) {
		text, err := os.ReadFile(file)
		must(t, err)
		must(t, os.WriteFile(file, []byte(strings.Replace(string(text), old, next, 1)), 0o600))
		must(t, syscall.Kill(s.Pid(), syscall.SIGHUP))
		eventually(t, "the configuration is read again", func() bool {
			return strings.Count(s.LogTail(1000), "Reloaded server configuration") == times
		})
	}
	reload("known, password: known", "known, password: changed", 1)
	must(t, nc.FlushTimeout(wait))
	reload(d.issuer.public, newKey(t, nkeys.PrefixByteAccount).public, 2)
	select {
	case <-gone:
	case <-time.After(wait):
		t.Error("a client stays whose service may not decide any more")
	}
}
