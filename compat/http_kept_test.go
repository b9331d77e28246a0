package compat

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/process"
)

// An HTTP connection keeps its login and its buckets. Each request must still get the answer that a new login would get.

// keptSite is a server with the HTTP API and the bucket t.
type keptSite struct {
	*process.Server
	t       *testing.T
	address string
	js      jetstream.JetStream
}

func newKeptSite(t *testing.T, config string, admin ...nats.Option) *keptSite {
	t.Parallel()
	return startKeptSite(t, config, admin...)
}

func startKeptSite(t *testing.T, config string, admin ...nats.Option) *keptSite {
	s := &keptSite{t: t, address: freeAddress(t)}
	s.Server = process.New(t, fmt.Sprintf("%s\nkv { http: %q }", config, s.address))
	var err error
	s.js, err = jetstream.New(s.Connect(t, admin...))
	must(t, err)
	s.create(jetstream.KeyValueConfig{Bucket: "t"})
	return s
}

func (s *keptSite) create(config jetstream.KeyValueConfig) {
	_, err := s.js.CreateOrUpdateKeyValue(testContext(s.t), config)
	must(s.t, err)
}

// clients returns the number of client connections now, and since the start.
func (s *keptSite) clients() (open, total int) {
	text, err := s.Get("/varz")
	must(s.t, err)
	var varz struct {
		Open  int `json:"connections"`
		Total int `json:"total_connections"`
	}
	must(s.t, json.Unmarshal([]byte(text), &varz))
	return varz.Open, varz.Total
}

// keptConn is one HTTP connection.
type keptConn struct {
	net.Conn
	t  *testing.T
	in *bufio.Reader
}

func (s *keptSite) dial() *keptConn {
	conn, err := net.Dial("tcp", s.address)
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	return &keptConn{conn, s.t, bufio.NewReader(conn)}
}

// want sends a request such as "PUT /v1/kv/t/k value", and requires a status and a part of the body.
func (c *keptConn) want(status int, part, request string, headers ...string) {
	c.t.Helper()
	words := append(strings.SplitN(request, " ", 3), "")
	_, err := fmt.Fprintf(c, "%s %s HTTP/1.1\r\n%s\r\nContent-Length: %d\r\n\r\n%s",
		words[0], words[1], strings.Join(append(headers, "Host: localhost"), "\r\n"), len(words[2]), words[2])
	must(c.t, err)
	response, err := http.ReadResponse(c.in, nil)
	must(c.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != status || !strings.Contains(string(body), part) {
		c.t.Fatalf("%.60s %.60q: got %d %.200s, want %d with %q", request, headers, response.StatusCode, body, status, part)
	}
}

func basic(user, password string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

func TestHTTPConnectionLogsInOnce(t *testing.T) {
	s := newKeptSite(t, "")
	open, before := s.clients()
	c := s.dial()
	for i := range 5 {
		c.want(200, "", fmt.Sprint("PUT /v1/kv/t/k ", i))
		c.want(200, fmt.Sprint(i+1), "POST /v1/incr/t/k")
		c.want(200, fmt.Sprint(i+1), "POST /v1/touch/t/k")
		c.want(412, "", "PUT /v1/kv/t/k 0", "If-None-Match: *")
		c.want(200, "", "DELETE /v1/kv/t/k")
		c.want(404, "key not found", "GET /v1/kv/t/k")
	}
	_, after := s.clients()
	equal(t, "logins", after-before, 1)
	c.want(200, "", "PUT /v1/kv/t/k "+strings.Repeat("v", 100_000))
	eventually(t, "a login with a large buffer ends", func() bool { now, _ := s.clients(); return now == open })
	c.want(200, "vvv", "GET /v1/kv/t/k")
	must(t, c.Close())
	eventually(t, "the login ends with its connection", func() bool { now, _ := s.clients(); return now == open })
}

func TestSecurityHTTPConnectionOfAProxy(t *testing.T) {
	s := newKeptSite(t, `accounts {
		A { jetstream: enabled, users: [{user: a, password: pw}, {user: r, password: pw, kv: [{bucket: t, keys: k, allow: [read]}]},
			{user: own, password: pw, permissions: {subscribe: "mine.>", publish: {deny: "$KV.t.secret"}}}] }
		B { jetstream: enabled, users: [{user: b, password: pw}] } }`, nats.UserInfo("a", "pw"))
	c, own, inbox := s.dial(), basic("own", "pw"), "Cleat-Inbox-Prefix: mine"
	for _, other := range []struct {
		status  int
		request string
		headers []string
	}{
		{401, "GET /v1/kv/t/k", nil},
		{401, "GET /v1/kv/t/k", []string{basic("a", "wrong")}},
		{404, "GET /v1/kv/t/k", []string{basic("b", "pw")}},
		{403, "PUT /v1/kv/t/k 2", []string{basic("r", "pw")}},
		{200, "GET /v1/kv/t/k", []string{basic("r", "pw")}},
	} {
		c.want(200, "", "PUT /v1/kv/t/k 1", basic("a", "pw"))
		c.want(other.status, "", other.request, other.headers...)
	}
	for range 10 { // A denial reaches its own request, and no later one.
		c.want(200, "1", "GET /v1/kv/t/k", own, inbox)
		c.want(403, "secret", "PUT /v1/kv/t/secret 1", own, inbox)
		c.want(200, "", "PUT /v1/kv/t/k 1", own, inbox)
		c.want(403, "_INBOX", "GET /v1/kv/t/k", own)
	}
}

func TestSecurityHTTPConnectionFollowsAReload(t *testing.T) {
	s := newKeptSite(t, `authorization { users: [{user: admin, password: pw}, {user: u, password: old, permissions: {publish: {deny: none}}}] }`,
		nats.UserInfo("admin", "pw"))
	c := s.dial()
	c.want(200, "", "PUT /v1/kv/t/k 1", basic("u", "old"))
	reconfigure(t, s.Server, "password: old", "password: new")
	c.want(401, "", "GET /v1/kv/t/k", basic("u", "old"))
	c.want(200, "1", "GET /v1/kv/t/k", basic("u", "new"))
	reconfigure(t, s.Server, "deny: none", `deny: "$JS.API.STREAM.INFO.>"`) // The user may no longer open the bucket.
	c.want(403, "STREAM.INFO", "GET /v1/kv/t/k", basic("u", "new"))
	reconfigure(t, s.Server, `deny: "$JS.API.STREAM.INFO.>"`, "deny: none")
	c.want(200, "1", "GET /v1/kv/t/k", basic("u", "new"))
	reconfigure(t, s.Server, "user: u,", "user: v,")
	c.want(401, "", "GET /v1/kv/t/k", basic("u", "new"))
}

func TestSecurityHTTPConnectionOfARevokedOrExpiredUser(t *testing.T) {
	o := newOperator(t)
	a := o.account("a")
	s := newKeptSite(t, o.config(fmt.Sprintf("resolver { type: full, dir: %q }", t.TempDir()), a), a.user("admin", nil)...)
	bearer := func(expires int64) (header, key string) {
		claims := jwt.NewUserClaims(newKey(t, nkeys.PrefixByteUser).public)
		claims.BearerToken, claims.Expires = true, expires
		return "Authorization: Bearer " + encode(t, claims, a.keys), claims.Subject
	}
	c, other := s.dial(), s.dial()
	revoked, key := bearer(0)
	valid, _ := bearer(0)
	c.want(200, "", "PUT /v1/kv/t/k 1", revoked)
	other.want(200, "1", "GET /v1/kv/t/k", valid)
	a.Revoke(key)
	(&keeper{t, s.Connect(t, o.sys.user("sys", nil)...)}).push(o.sign(a), 1, "jwt updated")
	c.want(401, "", "GET /v1/kv/t/k", revoked)
	other.want(200, "1", "GET /v1/kv/t/k", valid)

	end := time.Now().Unix() + 4
	expiring, _ := bearer(end)
	c.want(200, "1", "GET /v1/kv/t/k", expiring)
	time.Sleep(time.Until(time.Unix(end, 0)))
	c.want(401, "", "GET /v1/kv/t/k", expiring)
}

// The service may change its mind at any time, without telling the server.
func TestSecurityHTTPConnectionAsksTheCalloutEachTime(t *testing.T) {
	d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount)}
	s := newKeptSite(t, calloutConfig(d.issuer.public, ""))
	var refuses atomic.Bool
	d.serve(s.Connect(t, nats.UserInfo("auth", "auth")), func(q question) []byte {
		if refuses.Load() {
			return d.sign(q, "", "revoked", nil)
		}
		return d.admit(q, "PROBE")
	})
	c := s.dial()
	c.want(200, "", "PUT /v1/kv/t/k 1", basic("u", "x"))
	refuses.Store(true)
	c.want(401, "", "GET /v1/kv/t/k", basic("u", "x"))
}

func TestHTTPConnectionCountsOnlyDuringARequest(t *testing.T) {
	const users = "jetstream: enabled, users: [{user: u, password: pw}]"
	for name, config := range map[string]string{
		"server":  "max_connections: 2, accounts { A { " + users + " } }",
		"account": "accounts { A { " + users + ", limits { max_connections: 2 } } }",
	} {
		t.Run(name, func(t *testing.T) {
			login := nats.UserInfo("u", "pw")
			s := newKeptSite(t, config, login)
			eventually(t, "the probes have gone", func() bool { open, _ := s.clients(); return open == 1 })
			conns := []*keptConn{s.dial(), s.dial(), s.dial()}
			for _, c := range append(conns, conns...) {
				c.want(200, "", "PUT /v1/kv/t/k 1", basic("u", "pw"))
			}
			second := s.Connect(t, login, nats.NoReconnect())
			reload(t, s.Server, "Reloaded server configuration")
			must(t, second.Flush())
			conns[0].want(503, "", "GET /v1/kv/t/k", basic("u", "pw"))
			second.Close()
			eventually(t, "the connections have gone", func() bool { open, _ := s.clients(); return open == 3 })
			conns[0].want(200, "1", "GET /v1/kv/t/k", basic("u", "pw"))
			s.Connect(t, login)
			conns[0].want(503, "", "GET /v1/kv/t/k", basic("u", "pw"))
		})
	}
}

func TestHTTPConnectionFollowsItsBucket(t *testing.T) {
	s := newKeptSite(t, "")
	c := s.dial()
	remove := func() { must(t, s.js.DeleteKeyValue(testContext(t), "t")) }
	c.want(200, `"revision":1`, "PUT /v1/kv/t/k old")
	s.create(jetstream.KeyValueConfig{Bucket: "t", LimitMarkerTTL: time.Second})
	c.want(200, `"revision":2`, "PUT /v1/kv/t/k?ttl=1h old")
	remove()
	c.want(404, "bucket not found", "GET /v1/kv/t/k")
	s.create(jetstream.KeyValueConfig{Bucket: "t", LimitMarkerTTL: time.Second})
	c.want(404, "key not found", "GET /v1/kv/t/k")
	remove()
	s.create(jetstream.KeyValueConfig{Bucket: "t"})
	c.want(400, "--marker-ttl", "PUT /v1/kv/t/k?ttl=1h new")
	c.want(200, `"revision":1`, "PUT /v1/kv/t/k 5")

	// A refused request is tried again with the current bucket, and must not lose its body then.
	c.want(400, "no body", "POST /v1/incr/t/k 1")
	c.want(200, "5", "GET /v1/kv/t/k")

	s.create(jetstream.KeyValueConfig{Bucket: "origin"})
	c.want(200, "", "PUT /v1/kv/origin/k mirrored")
	remove()
	s.create(jetstream.KeyValueConfig{Bucket: "t", Mirror: &jetstream.StreamSource{Name: "KV_origin"}})
	eventually(t, "the mirror has the key", func() bool {
		info, err := s.js.Stream(testContext(t), "KV_t")
		return err == nil && info.CachedInfo().State.Msgs == 1
	})
	c.want(200, "mirrored", "GET /v1/kv/t/k")
}

func TestHTTPConnectionKeepsNoEphemeralKey(t *testing.T) {
	s := newKeptSite(t, "")
	s.create(jetstream.KeyValueConfig{Bucket: "e", Metadata: map[string]string{"cleat.ephemeral": ">", "cleat.session_ttl": "1s"}})
	s.dial().want(200, "", "PUT /v1/kv/e/k 1")
	kv, err := s.js.KeyValue(testContext(t), "e")
	must(t, err)
	eventually(t, "the key ends", func() bool { _, err := kv.Get(testContext(t), "k"); return err != nil })
}

// A reply counts in the server's memory until its request ends, however long the login lasts.
func TestHTTPConnectionReleasesItsReplies(t *testing.T) {
	t.Setenv("GOMEMLIMIT", "128MiB")
	s := startKeptSite(t, "")
	c := s.dial()
	c.want(200, "", "PUT /v1/kv/t/k "+strings.Repeat("v", 1_000_000))
	_, before := s.clients()
	for range 100 {
		c.want(200, "vvv", "GET /v1/kv/t/k")
	}
	_, after := s.clients()
	equal(t, "logins", after-before, 1)
}
