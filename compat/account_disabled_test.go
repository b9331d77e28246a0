package compat

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// The tests in this file take JetStream away from an account, or give it to the account on some servers only.

// storedMessages returns the number of messages in all replicas on the servers.
func storedMessages(t *testing.T, servers ...*process.Server) (n int) {
	t.Helper()
	for _, s := range servers {
		r, err := http.Get("http://" + s.HTTP + "/jsz")
		must(t, err)
		var jsz struct{ Messages int }
		must(t, json.NewDecoder(r.Body).Decode(&jsz))
		must(t, r.Body.Close())
		n += jsz.Messages
	}
	return n
}

// storesMore waits until the servers have stored another message.
func storesMore(t *testing.T, what string, servers ...*process.Server) {
	t.Helper()
	before := storedMessages(t, servers...)
	eventually(t, what, func() bool { return storedMessages(t, servers...) > before })
}

// stopsStoring waits until the servers have stored nothing for more than two periods of a schedule.
func stopsStoring(t *testing.T, what string, servers ...*process.Server) (messages int) {
	t.Helper()
	var since time.Time
	eventually(t, what, func() bool {
		if n := storedMessages(t, servers...); n != messages || since.IsZero() {
			messages, since = n, time.Now()
		}
		return time.Since(since) > 2200*time.Millisecond
	})
	return messages
}

// scheduleEverySecond creates the stream S with a schedule that stores a value of that size every second.
func scheduleEverySecond(t *testing.T, nc *nats.Conn, size int, tags ...string) {
	t.Helper()
	cfg := map[string]any{"name": "S", "subjects": []string{"s.>"}, "allow_msg_schedules": true, "allow_direct": true}
	if tags != nil {
		cfg["placement"] = map[string]any{"tags": tags}
	}
	eventually(t, "the stream is created", func() bool { return succeeds(nc, "$JS.API.STREAM.CREATE.S", cfg) })
	m, err := nc.RequestMsg(&nats.Msg{Subject: "s.plan", Data: make([]byte, size), Header: nats.Header{
		"Nats-Schedule": {"@every 1s"}, "Nats-Schedule-Target": {"s.out"},
	}}, wait)
	must(t, err)
	if strings.Contains(string(m.Data), "err_code") {
		t.Fatalf("the schedule is refused: %s", m.Data)
	}
}

// hasNoResponders checks that puts and gets get nats-server's answer for an account without JetStream.
func hasNoResponders(t *testing.T, nc *nats.Conn) {
	t.Helper()
	for _, subject := range []string{"s.key", "$JS.API.DIRECT.GET.S.s.plan"} {
		_, err := nc.Request(subject, nil, wait)
		wantErr(t, err, nats.ErrNoResponders)
	}
}

// reconfigure replaces a text in a server's configuration and reloads it.
func reconfigure(t *testing.T, s *process.Server, from, to string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(s.Dir, "server.conf"))
	must(t, err)
	if !strings.Contains(string(text), from) {
		t.Fatalf("the configuration lacks %q", from)
	}
	writeFile(t, s.Dir, "server.conf", strings.ReplaceAll(string(text), from, to))
	reload(t, s, "Reloaded server configuration")
}

// taggedCluster starts n servers with the tags t0, t1 and so on. Only the first three have JetStream.
func taggedCluster(t *testing.T, n int, more func(i int) string) []*process.Server {
	return process.NewWrittenCluster(t, n, func(i int, s *process.Server, routes []string) string {
		js := ""
		if i < 3 {
			js = fmt.Sprintf("jetstream { store_dir: %q }", filepath.Join(s.Dir, "data"))
		}
		return fmt.Sprintf("server_name: n%d\nserver_tags: [t%[1]d]\nlisten: %q\nhttp: %q\n%s\ncluster { name: c, listen: %q, routes: [\"nats://%s\"] }\n%s\n",
			i, s.Addr, s.HTTP, js, routes[i], strings.Join(routes[:3], `", "nats://`), more(i))
	})
}

func TestSecurityAccountWithoutJetStream(t *testing.T) {
	t.Parallel()
	const (
		enabled  = `A { jetstream: enabled, users: [{user: a, password: pw}], imports: [{service: {account: B, subject: "$JS.API.>"}, to: "B.API.>"}, {stream: {account: B, subject: "to.a.>"}}] }`
		disabled = `A { users: [{user: a, password: pw}], imports: [{service: {account: B, subject: "$JS.API.>"}, to: "B.API.>"}, {stream: {account: B, subject: "to.a.>"}}] }`
		removed  = "# no account"
	)
	s := process.New(t, "accounts {\n"+enabled+`
		B { jetstream: enabled, users: [{user: b, password: pw}], exports: [{service: "$JS.API.>", response_type: stream}, {stream: "to.a.>"}] } }`)
	a, b := s.Connect(t, nats.UserInfo("a", "pw")), s.Connect(t, nats.UserInfo("b", "pw"))
	scheduleEverySecond(t, a, 10)
	origin := map[string]any{"name": "O", "external": map[string]any{"api": "B.API", "deliver": "to.a"}}
	equal(t, "streams are created", true,
		succeeds(b, "$JS.API.STREAM.CREATE.O", map[string]any{"name": "O", "subjects": []string{"o"}}) &&
			succeeds(a, "$JS.API.STREAM.CREATE.M", map[string]any{"name": "M", "mirror": origin}) &&
			succeeds(a, "$JS.API.STREAM.CREATE.C", map[string]any{"name": "C", "sources": []any{origin}}))
	copied := func(seq int) {
		t.Helper()
		for _, name := range []string{"M", "C"} {
			eventually(t, fmt.Sprint(name, " has message ", seq), func() bool {
				return succeeds(a, "$JS.API.STREAM.MSG.GET."+name, map[string]any{"seq": seq})
			})
		}
	}
	equal(t, "put", succeeds(b, "o", 1), true)
	copied(1)

	reconfigure(t, s, enabled, disabled)
	hasNoResponders(t, a)
	held := stopsStoring(t, "the schedule stops", s)
	equal(t, "put to the origin", succeeds(b, "o", 2), true)
	must(t, s.Restart())
	a = s.Connect(t, nats.UserInfo("a", "pw"))
	hasNoResponders(t, a)
	equal(t, "messages after a restart", stopsStoring(t, "nothing is stored", s), held+1)

	reconfigure(t, s, disabled, enabled)
	equal(t, "put", succeeds(a, "s.key", 1), true)
	copied(2)
	storesMore(t, "the schedule resumes", s)

	reconfigure(t, s, enabled, removed)
	stopsStoring(t, "the schedule of a removed account stops", s)
}

func TestSecurityJWTWithoutJetStream(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	acc := o.account("A")
	s := process.New(t, o.config(fmt.Sprintf("resolver { type: full, dir: %q, allow_delete: true }", t.TempDir())))
	k := newKeeper(t, s, o)
	k.push(o.sign(acc), 1, "jwt updated")
	a := s.Connect(t, acc.user("a", nil)...)
	scheduleEverySecond(t, a, 100<<10)

	limits := acc.Limits.JetStreamLimits
	acc.Limits.JetStreamLimits = jwt.JetStreamLimits{}
	k.push(o.sign(acc), 1, "jwt updated")
	hasNoResponders(t, a)
	stopsStoring(t, "the schedule stops", s)

	acc.Limits.JetStreamLimits = limits
	k.push(o.sign(acc), 1, "jwt updated")
	equal(t, "put", succeeds(a, "s.key", 1), true)
	storesMore(t, "the schedule resumes", s)

	k.delete(o, 1, acc.Subject)
	held := stopsStoring(t, "the schedule of a deleted account stops", s)
	must(t, s.Restart())
	equal(t, "messages after a restart", stopsStoring(t, "nothing is stored", s), held)

	// As on nats-server, the schedules of an expired account continue within its quota.
	acc.Limits.DiskStorage, acc.Expires = int64(held+3)*100<<10, time.Now().Unix()+2
	newKeeper(t, s, o).push(o.sign(acc), 1, "jwt updated")
	storesMore(t, "the schedule resumes", s)
	if n := stopsStoring(t, "the quota of an expired account applies", s); n > held+4 {
		t.Errorf("%d messages are stored, up from %d", n, held)
	}
}

// During a rolling configuration change, the stream's leader may not know the account.
func TestClusterAccountOnSomeServers(t *testing.T) {
	t.Parallel()
	const (
		enabled  = "A { jetstream { max_file: 450KB }, users: [{user: a, password: pw}] }"
		disabled = "A { users: [{user: a, password: pw}] }"
	)
	servers := taggedCluster(t, 4, func(i int) string {
		return "accounts {\nB { jetstream: enabled, users: [{user: b, password: pw}] }\n" + []string{enabled, disabled, "", disabled}[i] + "\n}"
	})
	var conns []*nats.Conn
	for _, i := range []int{0, 1, 3} {
		conns = append(conns, servers[i].Connect(t, nats.UserInfo("a", "pw")))
	}
	putsWork := func() {
		t.Helper()
		equal(t, "put through the server that has the account", succeeds(conns[0], "s.key", 1), true)
		for _, nc := range conns[1:] {
			eventually(t, "a put through "+nc.ConnectedServerName(), func() bool { return succeeds(nc, "s.key", 1) })
		}
	}
	scheduleEverySecond(t, conns[0], 100<<10, "t2")
	putsWork()
	storesMore(t, "the schedule runs", servers[2])
	stopsStoring(t, "the quota applies to the schedule", servers[2])
	equal(t, "purge", succeeds(conns[0], "$JS.API.STREAM.PURGE.S", map[string]any{"filter": "s.out"}), true)

	reconfigure(t, servers[0], enabled, disabled)
	for _, nc := range conns {
		eventually(t, "puts find no responders", func() bool {
			_, err := nc.Request("s.key", nil, wait)
			return err == nats.ErrNoResponders //nolint:errorlint // It is not wrapped.
		})
	}
	stopsStoring(t, "the schedule stops", servers[2])
	reconfigure(t, servers[0], disabled, enabled)
	putsWork()
}

// A restarted server with the URL resolver has no JWT until it fetches one.
func TestClusterLeaderLacksJWT(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	acc := o.account("A")
	tokens := map[string]string{acc.Subject: o.sign(acc), o.sys.Subject: o.sign(o.sys)}
	resolver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/2/") { // The leader never gets the JWT.
			_, _ = w.Write([]byte(tokens[path.Base(r.URL.Path)]))
		}
	}))
	t.Cleanup(resolver.Close)
	servers := taggedCluster(t, 3, func(i int) string { return o.config(fmt.Sprintf(`resolver: "URL(%s/%d/)"`, resolver.URL, i)) })
	nc := servers[0].Connect(t, acc.user("a", nil)...)
	scheduleEverySecond(t, nc, 10, "t2")
	must(t, servers[2].Restart())
	equal(t, "put", succeeds(nc, "s.key", 1), true)
	storesMore(t, "the schedule runs", servers[2])
}

// A forwarded request must not hold up the connection on which the account's JWT arrives.
func TestClusterCacheResolverDoesNotStallRequests(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	acc := o.account("A")
	acc.Limits.DiskStorage = 1 << 20
	servers := taggedCluster(t, 3, func(i int) string {
		if i == 0 {
			return o.config(fmt.Sprintf("resolver { type: full, dir: %q }", t.TempDir()), acc)
		}
		return o.config(fmt.Sprintf("resolver { type: cache, dir: %q, timeout: \"1m\" }", t.TempDir()))
	})
	nc := servers[0].Connect(t, acc.user("a", nil)...)
	scheduleEverySecond(t, nc, 10, "t2")
	equal(t, "account info", succeeds(nc, "$JS.API.INFO", struct{}{}), true)
	equal(t, "stream info", succeeds(nc, "$JS.API.STREAM.INFO.S", struct{}{}), true)
}
