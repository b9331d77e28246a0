package httpapi_test

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/httpapi"
	"github.com/cleatkv/cleat/test/port"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// site is a server with the HTTP API and a bucket B.
type site struct {
	*testing.T
	server *embedded.Server
	url    string
	client *http.Client
	js     jetstream.JetStream
	kv     jetstream.KeyValue
}

func newSite(t *testing.T, config string, login ...nats.Option) *site {
	t.Parallel()
	address := fmt.Sprintf("127.0.0.1:%d", must(port.Take()))
	s := &site{T: t, url: "http://" + address, client: &http.Client{Timeout: time.Minute, Transport: &http.Transport{}}}
	s.server = must(embedded.Start(embedded.WithConfig(fmt.Sprintf(
		"max_payload: 4096\nkv { http: %q, http_allowed_origins: ['https://app.example'] }\n%s", address, config))))
	t.Cleanup(func() { check(s.server.Close()) })
	nc := must(nats.Connect(s.server.URL(), login...))
	t.Cleanup(nc.Close)
	s.js = must(jetstream.New(nc))
	s.kv = must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", History: 5, MaxValueSize: 1000}))
	return s
}

// send makes a request such as "PUT B/key value", with headers such as "If-Match: *".
func (s *site) send(request string, headers ...string) (*http.Response, error) {
	parts := append(strings.SplitN(request, " ", 3), "")
	if !strings.HasPrefix(parts[1], "/v1/") {
		parts[1] = "/v1/kv/" + parts[1]
	}
	r := must(http.NewRequestWithContext(s.Context(), parts[0], s.url+parts[1], strings.NewReader(parts[2])))
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Set(name, value)
		if name == "Host" {
			r.Host = value
		}
	}
	return s.client.Do(r)
}

// want requires a status and a part of the body.
func (s *site) want(status int, part, request string, headers ...string) http.Header {
	s.Helper()
	r := must(s.send(request, headers...))
	defer r.Body.Close()
	body := string(must(io.ReadAll(r.Body)))
	if r.StatusCode != status || !strings.Contains(body, part) {
		s.Errorf("%.60s %q: got %d %s, want %d with %s", request, headers, r.StatusCode, body, status, part)
	}
	conform(s.T, r, body)
	return r.Header
}

func TestKeys(t *testing.T) {
	s := newSite(t, "")
	s.want(404, "key not found", "GET B/a")
	s.want(404, "bucket not found", "PUT NOPE/a 1")
	s.want(412, "does not exist", "PUT B/a 1", "If-Match: *")
	s.want(200, `"revision":1`, "PUT B/a <script>", "If-None-Match: *", "Content-Type: text/html")
	h := s.want(200, "<script>", "GET B/a")
	if h.Get("ETag") != `"1"` || h.Get("Content-Type") != "application/octet-stream" || h.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("headers: %v", h)
	}
	s.want(304, "", "GET B/a", `If-None-Match: "1"`)
	s.want(412, "at revision 1", "PUT B/a 2", "If-None-Match: *")
	s.want(200, `"revision":2`, "PUT B/a 2", `If-Match: "1"`)
	s.want(412, "", "PUT B/a 3", `If-Match: "1"`)
	s.want(412, "", "GET B/a", `If-Match: "1"`)
	s.want(412, "", "DELETE B/a", `If-Match: "1"`)
	s.want(200, `"revision":3`, "DELETE B/a", "If-Match: *")
	s.want(404, "", "GET B/a")
	s.want(200, `"revision":4`, "PUT B/a again", "If-None-Match: *")
	s.want(200, "", "PUT B//x//y/ slashes")
	if got := must(s.kv.Get(t.Context(), "/x//y/")).Value(); string(got) != "slashes" {
		t.Errorf("a NATS client reads %q", got)
	}

	s.want(413, "", "PUT B/a "+strings.Repeat("x", 1001))
	s.want(413, "max_payload", "PUT B/a "+strings.Repeat("x", 5000))
	s.want(400, "invalid key", "PUT B/a.* 1")
	s.want(400, "invalid key", "PUT B/a%20b%0d%0a 1")
	s.want(400, "invalid bucket", "GET B.C/a")
	s.want(400, "invalid If-Match", "PUT B/a 1", `If-Match: "4`)
	s.want(400, "invalid If-Match", "PUT B/a 1", "If-Match: ")
	s.want(400, "cas", "PUT B/a?cas=4 1")
	s.want(405, "", "POST B/a 1")
	s.want(405, "", "DELETE B")
	s.want(200, "again", "GET B/a")

	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "FULL", MaxBytes: 1024}))
	s.want(507, "", "PUT FULL/a "+strings.Repeat("x", 2000))
}

func TestList(t *testing.T) {
	s := newSite(t, "")
	s.want(200, `{"keys":[]}`, "GET B")
	for _, key := range strings.Fields("k.f k.e other k.a k.d k.c k.b") {
		must(s.kv.PutString(t.Context(), key, "v"))
	}
	check(s.kv.Delete(t.Context(), "k.b"))
	s.want(200, `[{"key":"k.a","revision":4},{"key":"k.c","revision":6}],"next":"k.c"}`, "GET B?filter=k.*&limit=2")
	s.want(200, `[{"key":"k.e","revision":2},{"key":"k.f","revision":1}]}`, "GET B?filter=k.*&limit=2&after=k.d")
	s.want(400, "invalid limit", "GET B?limit=0")
	s.want(400, "invalid filter", "GET B?filter=a..b")
}

func TestWatch(t *testing.T) {
	s := newSite(t, "")
	watch := func(request string, headers ...string) func(parts ...string) {
		r := must(s.send(request, headers...))
		t.Cleanup(func() { r.Body.Close() })
		conform(t, r, "")
		lines := bufio.NewScanner(r.Body)
		return func(parts ...string) {
			t.Helper()
			for _, part := range parts {
				for lines.Scan() && (lines.Text() == "" || lines.Text() == ": watching" || lines.Text() == ": keep-alive" || resumeID.MatchString(lines.Text())) {
				}
				if !strings.Contains(lines.Text(), part) || part == "" && (lines.Text() != "" || lines.Err() != nil) {
					t.Fatalf("got %q, %v, want %s", lines.Text(), lines.Err(), part)
				}
				if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok {
					conformJSON(t, lookup(spec(), "components", "schemas", "Event"), data)
				}
			}
		}
	}
	s.want(200, "", "PUT B/a.x old")
	s.want(200, "", "PUT B/a.x one\n\nid: 9")
	next := watch("GET B?watch=true&filter=a.*")
	next("id: 2", `"value":"one\n\nid: 9"`, ": up to date")
	s.want(200, "", "PUT B/other 1")
	s.want(200, "", "PUT B/a.y \xff")
	s.want(200, "", "DELETE B/a.x")
	next("id: 4", `"encoding":"base64","value":"/w=="`, "id: 5", `"DELETE"`)
	watch("GET B/a.x", "Accept: text/event-stream", "Last-Event-ID: 1")("id: 2", "one", "id: 5", `"DELETE"`, ": up to date")
	s.want(410, "", "GET B?watch=true", "Last-Event-ID: 99")
	s.want(400, "", "GET B?watch=true", "Last-Event-ID: x")
	check(s.server.Close())
	next("")
}

func basic(user string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":pw"))
}

func TestPermissions(t *testing.T) {
	s := newSite(t, `accounts {
		A { jetstream: enabled, users: [
			{user: admin, password: pw}
			{user: socket, password: pw, allowed_connection_types: [WEBSOCKET]}
			{user: writer, password: pw, permissions: {subscribe: "_INBOX_w.>",
				publish: ["$JS.API.STREAM.INFO.KV_B", "$KV.B.own.>", "$JS.API.DIRECT.GET.KV_B.$KV.B.own.>"]}}
		]}
		OTHER { jetstream: enabled, users: [{user: other, password: pw}] }
	}`, nats.UserInfo("admin", "pw"))
	if s.want(401, "", "GET B/a").Get("WWW-Authenticate") == "" {
		t.Error("no challenge")
	}
	s.want(401, "", "PUT B/a 1", basic("nobody"))
	s.want(401, "", "PUT B/a 1", basic("socket"))
	s.want(401, "", "PUT B/a 1", "Authorization: Digest x")
	s.want(200, `"revision":1`, "PUT B/secret 1", basic("admin"))
	s.want(404, "bucket not found", "GET B/secret", basic("other"))
	writer := []string{basic("writer"), "Cleat-Inbox-Prefix: _INBOX_w"}
	s.want(403, "Subscription", "PUT B/own.a 1", writer[0])
	for _, request := range []string{"GET B/secret", "PUT B/secret 2", "DELETE B/secret", "GET B", "GET B?watch=true"} {
		s.want(403, "Permissions Violation", request, writer...)
	}
	s.want(200, `"revision":2`, "PUT B/own.a mine", writer...)
	s.want(200, "mine", "GET B/own.a", writer...)
}

func TestBearerToken(t *testing.T) {
	s := newSite(t, "authorization { token: secret }", nats.Token("secret"))
	s.want(401, "", "GET B", "Authorization: Bearer wrong")
	s.want(200, "", "GET B", "Authorization: Bearer secret")
}

func TestOrigins(t *testing.T) {
	s := newSite(t, "")
	for _, header := range []string{"Origin: https://other.example", "Origin: null", "Sec-Fetch-Site: cross-site", "Host: other.example"} {
		s.want(403, "http_allowed_origins", "PUT B/a 1", header)
	}
	s.want(403, "", "OPTIONS B/a", "Origin: https://other.example")
	s.want(204, "", "OPTIONS B/a", "Origin: https://app.example")
	h := s.want(200, `"revision":1`, "PUT B/a 1", "Origin: https://app.example", "Sec-Fetch-Site: cross-site")
	if h.Get("Access-Control-Allow-Origin") != "https://app.example" {
		t.Errorf("headers: %v", h)
	}
}

func TestClientCertificate(t *testing.T) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, EmailAddresses: []string{"app@example.com"}}
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	file := filepath.Join(t.TempDir(), "both.pem")
	check(os.WriteFile(file, append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))})...), 0o600))
	s := newSite(t, fmt.Sprintf(`tls { cert_file: %q, key_file: %[1]q, ca_file: %[1]q, verify_and_map: true, timeout: 20 }
		authorization { users: [{user: "app@example.com"}] }`, file), nats.RootCAs(file), nats.ClientCert(file, file))
	if r, err := s.send("GET B"); err == nil && r.StatusCode != http.StatusBadRequest {
		t.Errorf("plain HTTP gets status %d", r.StatusCode)
	}
	s.url = strings.Replace(s.url, "http:", "https:", 1)
	roots := x509.NewCertPool()
	roots.AddCert(must(x509.ParseCertificate(der)))
	s.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	if _, err := s.send("GET B"); err == nil {
		t.Error("a request without a certificate succeeded")
	}
	s.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots,
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}}
	s.want(200, "", "PUT B/a 1")
}

// A write without a responder did not happen. A write that gets no reply has an unknown outcome.
func TestOutcomes(t *testing.T) {
	s := newSite(t, "")
	cfg := must(s.js.Stream(t.Context(), "KV_B")).CachedInfo().Config
	cfg.Subjects = []string{"elsewhere"}
	must(s.js.UpdateStream(t.Context(), cfg))
	s.want(503, "", "PUT B/a 1")

	must(s.js.Conn().SubscribeSync("$KV.B.a"))
	check(s.js.Conn().Flush())
	impatient := httptest.NewServer(&httpapi.Handler{
		Dial:         func(*http.Request) (net.Conn, error) { return net.Dial("tcp", s.js.Conn().ConnectedAddr()) },
		AuthDemanded: func() bool { return false }, Timeout: 2 * time.Second,
	})
	defer impatient.Close()
	s.url = impatient.URL
	s.want(504, "unknown", "PUT B/a 1")
}
