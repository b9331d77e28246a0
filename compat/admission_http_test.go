package compat

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

// This file has the row of the HTTP API in the admission table.

func init() {
	admissionCell("HTTP API", guardAuthentication, testHTTPAuthentication)
	admissionCell("HTTP API", guardRevocation, testHTTPRevocation)
	admissionCell("HTTP API", guardSubscribe, testHTTPSubscribePermission)
}

// httpUser sends requests to the bucket t.
type httpUser struct {
	t       *testing.T
	address string
	dir     string // has the certificates; "" for plain HTTP
	login
	header http.Header
}

// do returns the response, whose body stays open until the test ends. A refused TLS handshake has status 0.
func (u httpUser) do(method, path string, body []byte) *http.Response {
	u.t.Helper()
	scheme, transport := "http", &http.Transport{DisableKeepAlives: true}
	if u.dir != "" {
		ca, err := os.ReadFile(filepath.Join(u.dir, "ca.pem"))
		must(u.t, err)
		scheme, transport.TLSClientConfig = "https", &tls.Config{RootCAs: x509.NewCertPool()}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(ca)
	}
	if name := filepath.Join(u.dir, u.certificate); u.certificate != "" {
		pair, err := tls.LoadX509KeyPair(name+".pem", name+".key")
		must(u.t, err)
		transport.TLSClientConfig.Certificates = []tls.Certificate{pair}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 4*wait)
	u.t.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, method, scheme+"://"+u.address+"/v1/kv/t"+path, bytes.NewReader(body))
	must(u.t, err)
	if u.header != nil {
		r.Header = u.header.Clone()
	}
	if u.user != "" {
		r.SetBasicAuth(u.user, u.password)
	}
	response, err := transport.RoundTrip(r)
	if err != nil {
		u.t.Logf("%s %s: %v", method, path, err)
		return &http.Response{}
	}
	u.t.Cleanup(func() { _ = response.Body.Close() })
	return response
}

func (u httpUser) put() int { return u.do(http.MethodPut, "/k", []byte("v")).StatusCode }

func (u httpUser) watch() *http.Response { return u.do(http.MethodGet, "?watch", nil) }

func (c *guardCell) httpUser() httpUser {
	return httpUser{t: c.t, address: c.api, dir: c.dir, login: login{user: c.name, password: "pw"}}
}

func sendByHTTP(c *guardCell, key string, size int) {
	c.httpUser().do(http.MethodPut, "/"+key, make([]byte, size))
}

// watchByHTTP opens n watches, each of which is a consumer.
func watchByHTTP(c *guardCell, _ string, n int) bool {
	for range n {
		if c.httpUser().watch().StatusCode != http.StatusOK {
			return false
		}
	}
	return true
}

// newHTTPPort starts a server with the HTTP API, which uses TLS if tlsOptions is not empty.
func newHTTPPort(t *testing.T, tlsOptions, config string) (*accessPort, httpUser) {
	u := httpUser{t: t, address: freeAddress(t)}
	p := newAccessPort(t, "TLS", tlsOptions, fmt.Sprintf("%s\nkv { http: %q }", config, u.address))
	if p.tls {
		u.dir = p.dir
	}
	return p, u
}

func createBucketT(t *testing.T, nc *nats.Conn) {
	eventually(t, "the bucket is created", func() bool {
		return succeeds(nc, "$JS.API.STREAM.CREATE.KV_t", map[string]any{"name": "KV_t", "subjects": []string{"$KV.t.>"}, "max_msgs_per_subject": 1})
	})
}

func testHTTPAuthentication(t *testing.T) {
	const accounts = `accounts {
		ALICE { jetstream: enabled, users: [{user: alice, password: pw}] }
		BOB { jetstream: enabled, users: [{user: "CN=bob"}] } }`
	check := func(u httpUser, l login, want int) {
		t.Helper()
		u.login = l
		equal(t, fmt.Sprintf("put as %+v", l), u.put(), want)
	}
	p, u := newHTTPPort(t, "", accounts)
	createBucketT(t, p.connect(t, login{user: "alice", password: "pw"}))
	check(u, login{user: "alice", password: "pw"}, http.StatusOK)
	check(u, login{user: "alice", password: "wrong"}, http.StatusUnauthorized)
	check(u, login{}, http.StatusUnauthorized)

	p, u = newHTTPPort(t, "verify_and_map: true, timeout: 10", accounts)
	createBucketT(t, p.connect(t, login{certificate: "bob"})) // Only Bob's account has the bucket.
	check(u, login{certificate: "bob"}, http.StatusOK)
	check(u, login{certificate: "bob", user: "alice", password: "pw"}, http.StatusOK)
	check(u, login{certificate: "stranger", user: "CN=bob"}, http.StatusUnauthorized)
	check(u, login{user: "alice", password: "pw"}, 0)
}

// A revoked user's open watch ends, and its next request is refused.
func testHTTPRevocation(t *testing.T) {
	o := newOperator(t)
	a := o.account("a")
	p, u := newHTTPPort(t, "", o.config(fmt.Sprintf("resolver { type: full, dir: %q }", t.TempDir()), a))
	createBucketT(t, p.Connect(t, a.user("admin", nil)...))
	bearer := func() (httpUser, string) {
		claims := jwt.NewUserClaims(newKey(t, nkeys.PrefixByteUser).public)
		claims.BearerToken = true
		one := u
		one.header = http.Header{"Authorization": {"Bearer " + encode(t, claims, a.keys)}}
		return one, claims.Subject
	}
	kept, _ := bearer()
	revoked, key := bearer()
	watch := revoked.watch()
	if watch.StatusCode != http.StatusOK {
		t.Fatalf("watch: status %d", watch.StatusCode)
	}
	a.Revoke(key)
	(&keeper{t, p.Connect(t, o.sys.user("sys", nil)...)}).push(o.sign(a), 1, "jwt updated")
	_, err := io.Copy(io.Discard, watch.Body)
	must(t, err)
	equal(t, "put of the revoked user", revoked.put(), http.StatusUnauthorized)
	equal(t, "put of a valid user", kept.put(), http.StatusOK)
}

// Replies and changes arrive on an inbox, to which the user must be allowed to subscribe.
func testHTTPSubscribePermission(t *testing.T) {
	p, u := newHTTPPort(t, "", `authorization { users: [{user: admin, password: pw}, {user: u, password: pw, permissions: {subscribe: "mine.>"}}] }`)
	createBucketT(t, p.connect(t, login{user: "admin", password: "pw"}))
	u.login = login{user: "u", password: "pw"}
	equal(t, "watch on a denied inbox", u.watch().StatusCode, http.StatusForbidden)
	u.header = http.Header{"Cleat-Inbox-Prefix": {"mine"}}
	equal(t, "watch on an allowed inbox", u.watch().StatusCode, http.StatusOK)
}
