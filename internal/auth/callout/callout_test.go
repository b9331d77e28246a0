package callout

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

// desk is a service with its keys, and a server that asks it.
type desk struct {
	t      *testing.T
	asker  *Service
	broker *broker.Broker
	key    nkeys.KeyPair
	id     string
	box    nkeys.KeyPair
	server string
}

func newDesk(t *testing.T) *desk {
	d := &desk{t: t, broker: broker.New()}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	server, err := nkeys.CreateServer()
	must(err)
	d.server, err = server.PublicKey()
	must(err)
	d.key, err = nkeys.CreateAccount()
	must(err)
	d.id, err = d.key.PublicKey()
	must(err)
	d.box, err = nkeys.CreateCurveKeys()
	must(err)
	d.asker, err = New(d.broker, server, func() jwt.ServerID { return jwt.ServerID{ID: d.server, Name: "s"} })
	must(err)
	return d
}

func (d *desk) ask(within time.Duration, xkey string) (*auth.Answer, error) {
	return d.asker.Ask(&auth.Question{Callout: &auth.Callout{Account: "AUTH", Issuer: d.id, XKey: xkey},
		Request: &auth.Request{User: "u", Pass: "secret", Deadline: time.Now().Add(within)}, User: "u"})
}

func (d *desk) sign(key, server string, change func(*jwt.AuthorizationResponseClaims)) []byte {
	r := jwt.NewAuthorizationResponseClaims(key)
	r.Audience, r.Error = server, "no"
	if change != nil {
		change(r)
	}
	token, err := r.Encode(d.key)
	if err != nil {
		d.t.Fatal(err)
	}
	return []byte(token)
}

func (d *desk) serve(answer func(q *jwt.AuthorizationRequestClaims) []byte) *broker.Sub {
	return d.broker.Account("AUTH").Subscribe(auth.CalloutSubject, "", func(m *broker.Msg) {
		q, err := jwt.DecodeAuthorizationRequestClaims(string(m.Data))
		if err != nil {
			d.t.Error(err)
			return
		}
		m.Respond(nil, answer(q))
	})
}

func TestAnswers(t *testing.T) {
	d := newDesk(t)
	var old []byte
	for _, tc := range []struct {
		name   string
		answer func(q *jwt.AuthorizationRequestClaims) []byte
		err    string // "": it counts
	}{
		{"good", func(q *jwt.AuthorizationRequestClaims) []byte {
			if q.ConnectOptions.Password != "secret" || q.Issuer != d.server || q.Subject != d.id || q.Server.Name != "s" {
				t.Errorf("asked %+v", q)
			}
			old = d.sign(q.UserNkey, q.Server.ID, nil)
			return old
		}, ""},
		{"replayed", func(*jwt.AuthorizationRequestClaims) []byte { return old }, "is for user"},
		{"other server", func(q *jwt.AuthorizationRequestClaims) []byte {
			other, _ := nkeys.CreateServer()
			id, _ := other.PublicKey()
			return d.sign(q.UserNkey, id, nil)
		}, "is for server"},
		{"expired", func(q *jwt.AuthorizationRequestClaims) []byte {
			return d.sign(q.UserNkey, d.server, func(r *jwt.AuthorizationResponseClaims) { r.Expires = 1 })
		}, "expired"},
		{"both", func(q *jwt.AuthorizationRequestClaims) []byte {
			return d.sign(q.UserNkey, d.server, func(r *jwt.AuthorizationResponseClaims) { r.Jwt = "x" })
		}, "Only Error or Jwt"},
		{"nothing", func(*jwt.AuthorizationRequestClaims) []byte { return nil }, "without a reason"},
		{"no answer at all", func(*jwt.AuthorizationRequestClaims) []byte { return []byte("eyJ") }, ""},
	} {
		sub := d.serve(tc.answer)
		a, err := d.ask(time.Minute, "")
		sub.Close()
		switch {
		case tc.name == "no answer at all":
			if !errors.Is(err, auth.ErrViolation) {
				t.Errorf("%s: %v", tc.name, err)
			}
		case tc.err == "":
			if err != nil || a.Refusal != "no" || a.Signer != d.id {
				t.Errorf("%s: %+v, %v", tc.name, a, err)
			}
		case !errors.Is(err, auth.ErrViolation) || !strings.Contains(err.Error(), tc.err):
			t.Errorf("%s: %v", tc.name, err)
		}
	}
	if len(d.asker.mu.waiting) != 0 || len(d.asker.turns) != 0 {
		t.Error("something is left of questions that were answered")
	}
}

func TestEncryption(t *testing.T) {
	d := newDesk(t)
	xkey, err := d.box.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	seal := true
	d.broker.Account("AUTH").Subscribe(auth.CalloutSubject, "", func(m *broker.Msg) {
		key := strings.TrimSuffix(strings.TrimPrefix(string(m.Header), "NATS/1.0\r\nNats-Server-Xkey: "), "\r\n\r\n")
		plain, err := d.box.Open(m.Data, key)
		if err != nil {
			t.Error(err)
			return
		}
		q, err := jwt.DecodeAuthorizationRequestClaims(string(plain))
		if err != nil || q.Server.XKey != key {
			t.Error(q, err)
			return
		}
		answer := d.sign(q.UserNkey, d.server, nil)
		if seal {
			answer, err = d.box.Seal(answer, key)
		}
		if err != nil {
			t.Error(err)
		}
		m.Respond(nil, answer)
	})
	for _, seal = range []bool{true, false} {
		if a, err := d.ask(time.Minute, xkey); err != nil || a.Signer != d.id {
			t.Errorf("sealed %v: %+v, %v", seal, a, err)
		}
	}
}

// A service that comes while clients wait serves them; one that does not lets them go in time.
func TestServiceIsAwaited(t *testing.T) {
	d := newDesk(t)
	if _, err := d.ask(10*time.Millisecond, ""); !errors.Is(err, auth.ErrLate) || !strings.Contains(err.Error(), "AUTH") {
		t.Errorf("nobody listens: %v", err)
	}
	silent := d.broker.Account("AUTH").Subscribe(auth.CalloutSubject, "", func(*broker.Msg) {})
	if _, err := d.ask(10*time.Millisecond, ""); !errors.Is(err, auth.ErrLate) {
		t.Errorf("nobody answers: %v", err)
	}
	silent.Close()
	var clients sync.WaitGroup
	for range questionsMax + 10 { // Those beyond the bound wait for the others.
		clients.Go(func() {
			if _, err := d.ask(time.Minute, ""); err != nil {
				t.Error(err)
			}
		})
	}
	for len(d.asker.turns) < questionsMax {
		time.Sleep(time.Millisecond)
	}
	d.serve(func(q *jwt.AuthorizationRequestClaims) []byte { return d.sign(q.UserNkey, d.server, nil) })
	clients.Wait()
}
