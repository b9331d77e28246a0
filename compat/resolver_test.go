package compat

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

const fullResolver = `resolver { type: full, dir: "jwt", allow_delete: true, interval: "2s" }`

// keeper is a client of the system account that asks what nsc asks.
type keeper struct {
	t  *testing.T
	nc *nats.Conn
}

func newKeeper(t *testing.T, s *process.Server, o *operator) *keeper {
	t.Helper()
	return &keeper{t, s.Connect(t, append(o.sys.user("sys", nil), nats.MaxReconnects(-1))...)}
}

// ask sends a request to all servers and returns what so many of them say, as data or as "error: ...".
func (k *keeper) ask(subject, body string, servers int) (answers []string) {
	k.t.Helper()
	inbox := k.nc.NewInbox()
	sub, err := k.nc.SubscribeSync(inbox)
	must(k.t, err)
	defer func() { _ = sub.Unsubscribe() }()
	must(k.t, k.nc.PublishRequest(subject, inbox, []byte(body)))
	for range servers {
		m, err := sub.NextMsg(wait)
		must(k.t, err)
		var a struct {
			Server struct{ Name string }
			Data   json.RawMessage
			Error  *struct{ Description string }
		}
		must(k.t, json.Unmarshal(m.Data, &a))
		var status struct{ Message string }
		switch {
		case a.Server.Name == "":
			k.t.Errorf("no server is named: %s", m.Data)
		case a.Error != nil:
			answers = append(answers, "error: "+a.Error.Description)
		case json.Unmarshal(a.Data, &status) == nil:
			answers = append(answers, status.Message)
		default:
			answers = append(answers, string(a.Data))
		}
	}
	return answers
}

func (k *keeper) push(token string, servers int, want string) {
	k.t.Helper()
	for _, got := range k.ask("$SYS.REQ.CLAIMS.UPDATE", token, servers) {
		if !strings.HasPrefix(got, want) {
			k.t.Errorf("pushed: %s, want %s", got, want)
		}
	}
}

func (k *keeper) delete(o *operator, servers int, accounts ...string) {
	k.t.Helper()
	c := jwt.NewGenericClaims(must1(k.t)(o.keys.PublicKey()))
	c.Data["accounts"] = accounts
	for _, got := range k.ask("$SYS.REQ.CLAIMS.DELETE", encode(k.t, c, o.keys), servers) {
		if got != "deleted 1 accounts" {
			k.t.Errorf("deleted: %s", got)
		}
	}
}

func must1(t *testing.T) func(string, error) string {
	return func(s string, err error) string {
		t.Helper()
		must(t, err)
		return s
	}
}

// ended waits until a connection is closed.
func ended(t *testing.T, nc *nats.Conn) {
	t.Helper()
	for end := time.Now().Add(wait); !nc.IsClosed(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the connection stays open")
		}
	}
}

// TestResolver keeps accounts while a server runs, and has clients feel it at once.
func TestResolver(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	s := process.New(t, o.config(fullResolver))
	k := newKeeper(t, s, o)
	app := o.account("APP")
	user := app.user("user", nil)
	if _, err := nats.Connect(s.URL(), user...); !errors.Is(err, nats.ErrAuthorization) {
		t.Fatalf("before the account is pushed: %v", err)
	}
	time.Sleep(1100 * time.Millisecond) // What was not found is not looked for again at once; nats-server remembers it, too.
	k.push(o.sign(app), 1, "jwt updated")

	// What it may do: JetStream, then not.
	js, err := jetstream.New(s.Connect(t, user...))
	must(t, err)
	ctx := testContext(t)
	kv, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "b"})
	must(t, err)
	_, err = kv.PutString(ctx, "k", "v")
	must(t, err)

	// Who may connect: one is revoked, another one stays.
	var revoked string
	told := make(chan error, 8)
	tell := nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { told <- err })
	victim := s.Connect(t, append(app.user("victim", func(c *jwt.UserClaims) { revoked = c.Subject }), tell)...)
	app.Revoke(revoked)
	k.push(o.sign(app), 1, "jwt updated")
	ended(t, victim)
	if err := <-told; !errors.Is(err, nats.ErrAuthRevoked) {
		t.Errorf("the revoked user is told: %v", err)
	}
	if _, err := kv.Get(ctx, "k"); err != nil {
		t.Errorf("another user of the account: %v", err)
	}

	// What users without permissions of their own may do.
	refused := make(chan error, 8)
	nc := s.Connect(t, append(user, nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { refused <- err }))...)
	must(t, nc.Publish("secret", nil))
	app.DefaultPermissions.Pub.Deny.Add("secret")
	k.push(o.sign(app), 1, "jwt updated")
	must(t, nc.Publish("secret", nil))
	must(t, nc.Flush())
	select {
	case err := <-refused:
		if !errors.Is(err, nats.ErrPermissionViolation) {
			t.Error(err)
		}
	case <-time.After(wait):
		t.Error("a permission that was taken away is still there")
	}

	// How many: the newest connections have to go.
	app.Limits.Conn = 1
	k.push(o.sign(app), 1, "jwt updated")
	ended(t, nc)

	// What was pushed is told again, also after a restart.
	if got := k.ask("$SYS.REQ.CLAIMS.LIST", "", 1)[0]; !strings.Contains(got, app.Subject) || !strings.Contains(got, o.sys.Subject) {
		t.Errorf("accounts: %s", got)
	}
	m, err := k.nc.Request("$SYS.REQ.ACCOUNT."+app.Subject+".CLAIMS.LOOKUP", nil, wait)
	must(t, err)
	if got, err := jwt.DecodeAccountClaims(string(m.Data)); err != nil || got.Name != "APP" || got.Limits.Conn != 1 {
		t.Errorf("looked up: %v %v", got, err)
	}
	must(t, s.Restart())
	again, err := nats.Connect(s.URL(), append(user, nats.MaxReconnects(0), tell)...)
	must(t, err)
	t.Cleanup(again.Close)

	for end := time.Now().Add(wait); !k.nc.IsConnected() && time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
	}
	k.delete(o, 1, app.Subject)
	ended(t, again)
	if err := <-told; !errors.Is(err, nats.ErrAccountAuthExpired) {
		t.Errorf("a user of the deleted account is told: %v", err)
	}
	if _, err := nats.Connect(s.URL(), user...); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("after the account is deleted: %v", err)
	}
}

// TestClusterResolver has the servers of a cluster keep the same accounts, also one that was away.
func TestClusterResolver(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	cluster := process.NewCluster(t, 3, o.config(fullResolver))
	k := newKeeper(t, cluster[0], o)
	app, late, gone := o.account("APP"), o.account("LATE"), o.account("GONE")
	for _, a := range []*account{app, gone} {
		k.push(o.sign(a), 3, "jwt updated")
	}
	user := app.user("user", nil)
	for _, s := range cluster {
		s.Connect(t, user...)
	}
	must(t, cluster[2].Stop())
	k.push(o.sign(late), 2, "jwt updated")
	k.delete(o, 2, gone.Subject)
	must(t, cluster[2].Start())
	ctx, cancel := context.WithTimeout(context.Background(), 2*wait)
	defer cancel()
	want := []string{app.Subject, late.Subject, o.sys.Subject}
	slices.Sort(want)
	for {
		got := accountsOf(t, cluster[2])
		if slices.Equal(got, want) {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("the server that was away has %v, want %v", got, want)
		}
		time.Sleep(50 * time.Millisecond)
	}
	cluster[2].Connect(t, late.user("user", nil)...)
	if _, err := nats.Connect(cluster[2].URL(), gone.user("user", nil)...); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("a user of a deleted account: %v", err)
	}
}

// accountsOf lists the accounts of an operator that a server's monitoring shows.
func accountsOf(t *testing.T, s *process.Server) []string {
	t.Helper()
	answer, err := http.Get("http://" + s.HTTP + "/accountz")
	must(t, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	must(t, err)
	var all struct{ Accounts []string }
	must(t, json.Unmarshal(text, &all))
	return slices.DeleteFunc(all.Accounts, func(name string) bool { return strings.HasPrefix(name, "$") })
}

// Accounts and users are keys to servers. Operators are told their names, and, unlike by the reference, of accounts that nobody has
// used yet.
func TestPromiseAccountNames(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	s := process.New(t, o.config(fullResolver))
	k := newKeeper(t, s, o)
	shop, idle := o.account("SHOP"), o.account("IDLE")
	shop.Exports.Add(&jwt.Export{Subject: "help", Type: jwt.Service, TokenReq: true})
	idle.Imports.Add(&jwt.Import{Account: shop.Subject, Subject: "help", LocalSubject: "ask", Type: jwt.Service})
	idle.AddMapping("old", jwt.WeightedMapping{Subject: "new", Weight: 100})
	k.push(o.sign(shop), 1, "jwt updated")
	k.push(o.sign(idle), 1, "jwt updated")
	if got := accountsOf(t, s); !slices.Contains(got, idle.Subject) {
		t.Errorf("accounts %v", got)
	}
	came := listen(t, k.nc, "$SYS.ACCOUNT."+shop.Subject+".CONNECT")
	nc := s.Connect(t, shop.user("clerk", nil)...)
	eventually(t, "the client is told of", func() bool {
		came.mu.Lock()
		defer came.mu.Unlock()
		return len(came.all) == 1 && strings.Contains(string(came.all[0].Data), `"name_tag":"SHOP"`)
	})
	m, err := nc.Request("$SYS.REQ.USER.INFO", nil, wait)
	must(t, err)
	limited := s.Connect(t, shop.user("novice", func(c *jwt.UserClaims) { c.Pub.Deny.Add("secret") })...)
	must(t, limited.Publish("secret", nil))
	must(t, limited.Flush())
	if log := s.LogTail(5); !strings.Contains(log, `user="novice (U`) || !strings.Contains(log, `account="SHOP (`+shop.Subject) {
		t.Errorf("the log does not name who was refused:\n%s", log)
	}
	for page, want := range map[string][]string{
		"":                              {`"account_name":"SHOP"`, `"user_name":"clerk"`},
		"/connz?auth=1":                 {`"name_tag": "SHOP"`},
		"/accountz?acc=" + idle.Subject: {`"name_tag": "IDLE"`, `"invalid": true`, `"local_subject": "ask"`, `"subject": "new"`},
		"/accountz?acc=" + shop.Subject: {`"name_tag": "SHOP"`, `"token_req": true`},
	} {
		text := string(m.Data)
		if page != "" {
			answer, err := http.Get("http://" + s.HTTP + page)
			must(t, err)
			b, err := io.ReadAll(answer.Body)
			must(t, err)
			answer.Body.Close()
			text = string(b)
		}
		for _, w := range want {
			if !strings.Contains(text, w) {
				t.Errorf("%s does not have %s: %s", page, w, text)
			}
		}
	}
}
