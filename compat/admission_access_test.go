package compat

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/process"
)

// This file has the authentication and revocation cells of the admission table.

func init() {
	for _, way := range []string{"client", "TLS", "WebSocket", "console", "leaf"} {
		admissionCell(way, guardAuthentication, func(t *testing.T) { testAuthentication(t, way) })
		admissionCell(way, guardRevocation, func(t *testing.T) { testRevocation(t, way) })
	}
}

// login is what a connection presents.
type login struct {
	user, password string
	certificate    string // name of a certificate in accessPort.dir
	creds          string // path of a credentials file
}

// accessPort is a server with one port under test.
type accessPort struct {
	*process.Server
	way, dir, address string
	tls               bool
}

func tlsBlock(dir, name, extra string) string {
	return fmt.Sprintf("tls { cert_file: %q, key_file: %q, ca_file: %q, %s }",
		filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"), filepath.Join(dir, "ca.pem"), extra)
}

// newAccessPort starts a server in the domain hub. If tlsOptions is not empty, the port under test uses TLS.
func newAccessPort(t *testing.T, way, tlsOptions, config string) *accessPort {
	return newAccessPortOf(t, nil, way, tlsOptions, config)
}

// newAccessPortOf is newAccessPort for another server program. A nil command runs cleat.
func newAccessPortOf(t *testing.T, command []string, way, tlsOptions, config string) *accessPort {
	p := &accessPort{way: way, dir: t.TempDir(), address: freeAddress(t), tls: tlsOptions != ""}
	ca := newAuthority(t, p.dir, "ca")
	for _, name := range []string{"hub", "bob", "stranger"} {
		ca.issue(t, p.dir, name, "")
	}
	secure, leafnodes := "", ""
	if p.tls {
		secure = tlsBlock(p.dir, "hub", tlsOptions)
	}
	switch way {
	case "TLS":
		config += "\n" + secure
	case "WebSocket":
		config += fmt.Sprintf("\nwebsocket { listen: %q, no_tls: %v\n%s }", p.address, !p.tls, secure)
	case "leaf":
		leafnodes = fmt.Sprintf("listen: %q\n%s", p.address, secure)
	}
	p.Server = leafServer(t, "hub", command, leafnodes, config)
	return p
}

// connect returns a client whose requests pass through the port, or nil if the login was refused.
func (p *accessPort) connect(t *testing.T, l login) *nats.Conn {
	t.Helper()
	if p.way == "leaf" {
		return p.connectLeaf(t, l)
	}
	url := p.URL()
	options := []nats.Option{nats.NoReconnect(), nats.Timeout(wait), nats.UserInfo(l.user, l.password)}
	switch {
	case p.way == "console":
		url, options = "ws://"+p.HTTP, append(options, nats.ProxyPath("/console/socket"))
	case p.way == "WebSocket":
		url = map[bool]string{false: "ws://", true: "wss://"}[p.tls] + p.address
	}
	if p.tls {
		options = append(options, nats.RootCAs(filepath.Join(p.dir, "ca.pem")))
	}
	if name := filepath.Join(p.dir, l.certificate); l.certificate != "" {
		options = append(options, nats.ClientCert(name+".pem", name+".key"))
	}
	if l.creds != "" {
		options = append(options, nats.UserCredentials(l.creds))
	}
	nc, err := nats.Connect(url, options...)
	if err != nil {
		t.Logf("%+v: %v", l, err)
		return nil
	}
	t.Cleanup(nc.Close)
	return nc
}

func (p *accessPort) connectLeaf(t *testing.T, l login) *nats.Conn {
	t.Helper()
	remote := fmt.Sprintf(`url: "nats-leaf://%s:%s@%s", first_info_timeout: "10s"`, l.user, l.password, p.address)
	if l.creds != "" {
		remote += fmt.Sprintf(", credentials: %q", l.creds)
	}
	if l.certificate != "" {
		remote += ", " + tlsBlock(p.dir, l.certificate, "")
	} else if p.tls {
		remote += fmt.Sprintf(", tls { ca_file: %q }", filepath.Join(p.dir, "ca.pem"))
	}
	edge := leafServer(t, "edge"+nats.NewInbox()[len(nats.InboxPrefix):], nil, "remotes: [{"+remote+"}]")
	nc, refused := edge.Connect(t), false
	eventually(t, "the leaf is admitted or refused", func() bool {
		log := edge.LogTail(50)
		refused = strings.Contains(log, "Authorization Violation") || strings.Contains(log, "certificate required")
		return refused || maxStreams(nc) != unreachable
	})
	if refused {
		return nil
	}
	return nc
}

const unreachable = -2

// maxStreams returns the stream limit of the account in which the connection reaches the hub, or unreachable.
func maxStreams(nc *nats.Conn) int {
	if nc == nil {
		return unreachable
	}
	var info struct {
		Limits struct {
			MaxStreams int `json:"max_streams"`
		}
	}
	m, err := nc.Request("$JS.hub.API.INFO", nil, wait/2)
	if err != nil || json.Unmarshal(m.Data, &info) != nil {
		return unreachable
	}
	return info.Limits.MaxStreams
}

func testAuthentication(t *testing.T, way string) {
	const alice, bob = 1, 2 // The accounts are told apart by their limits.
	accounts := fmt.Sprintf(`accounts {
		ALICE { jetstream { max_streams: %d }, users: [{user: alice, password: pw}] }
		BOB { jetstream { max_streams: %d }, users: [{user: "CN=bob"}] } }`, alice, bob)
	check := func(p *accessPort, l login, want int) {
		t.Helper()
		equal(t, fmt.Sprintf("account of %+v", l), maxStreams(p.connect(t, l)), want)
	}
	if way != "TLS" {
		p := newAccessPort(t, way, "", accounts)
		check(p, login{user: "alice", password: "pw"}, alice)
		check(p, login{user: "alice", password: "wrong"}, unreachable)
		check(p, login{}, unreachable)
	}
	// The name of a user that another port selects by certificate is not a credential.
	for _, mapping := range []string{"WebSocket", "leaf"} {
		if mapping == way || mapping == "WebSocket" && way == "console" { // That closes the console.
			continue
		}
		dir, tlsOptions := t.TempDir(), ""
		certificates(t, dir)
		if way == "TLS" {
			tlsOptions = "timeout: 10"
		}
		block := map[string]string{"WebSocket": "websocket", "leaf": "leafnodes"}[mapping]
		port := fmt.Sprintf("\n%s { listen: %q\n%s }", block, freeAddress(t), tlsBlock(dir, "server", "verify_and_map: true"))
		p := newAccessPort(t, way, tlsOptions, accounts+port)
		check(p, login{user: "CN=bob"}, unreachable)
		check(p, login{user: "alice", password: "pw"}, alice)
	}
	switch way {
	case "TLS", "WebSocket", "leaf":
		p := newAccessPort(t, way, "verify_and_map: true", accounts)
		check(p, login{certificate: "bob"}, bob)
		check(p, login{certificate: "bob", user: "alice", password: "pw"}, bob)
		check(p, login{certificate: "stranger", user: "CN=bob"}, unreachable)
	case "console": // A plain WebSocket port does not exempt the console from the client port's certificates.
		p := newAccessPort(t, "TLS", "verify: true", accounts+"\nwebsocket { listen: \"127.0.0.1:-1\", no_tls: true }")
		p.way, p.tls = way, false
		check(p, login{user: "alice", password: "pw"}, unreachable)
		if log := p.LogTail(50); !strings.Contains(log, "Web console enabled") || !strings.Contains(log, "nobody") {
			t.Errorf("the log does not say who can use the console:\n%s", log)
		}
	}
}

// credentialsFile writes the credentials of a new user of the account.
func credentialsFile(t *testing.T, a *account) (path, public string) {
	key := newKey(t, nkeys.PrefixByteUser)
	claims := jwt.NewUserClaims(key.public)
	claims.Src.Add("127.0.0.0/8")
	seed, err := key.Seed()
	must(t, err)
	text, err := jwt.FormatUserConfig(encode(t, claims, a.keys), seed)
	must(t, err)
	return writeFile(t, t.TempDir(), "user.creds", string(text)), key.public
}

// testRevocation ends three sessions in different ways and checks that a fourth, in the first account, is unaffected.
func testRevocation(t *testing.T, way string) {
	o := newOperator(t)
	revoking, expiring, deleted := o.account("revoking"), o.account("expiring"), o.account("deleted")
	tlsOptions, system := "", o.sys.user("sys", nil)
	if way == "TLS" {
		tlsOptions = "timeout: 10"
	}
	resolver := fmt.Sprintf("resolver { type: full, dir: %q, allow_delete: true }", t.TempDir())
	p := newAccessPort(t, way, tlsOptions, o.config(resolver, revoking, expiring, deleted))
	if p.tls {
		system = append(system, nats.RootCAs(filepath.Join(p.dir, "ca.pem")))
	}

	conns, keys := make(map[string]*nats.Conn), make(map[string]string)
	for name, a := range map[string]*account{"revoked": revoking, "kept": revoking, "expired": expiring, "deleted": deleted} {
		var creds string
		creds, keys[name] = credentialsFile(t, a)
		conns[name] = p.connect(t, login{creds: creds})
		if maxStreams(conns[name]) == unreachable {
			t.Fatalf("user %s is not admitted", name)
		}
	}
	k := &keeper{t, p.Connect(t, system...)}
	revoking.Revoke(keys["revoked"])
	k.push(o.sign(revoking), 1, "jwt updated")
	k.delete(o, 1, deleted.Subject)
	expiring.Expires = time.Now().Unix() + 3
	k.push(o.sign(expiring), 1, "jwt updated")

	for _, name := range []string{"revoked", "deleted", "expired"} {
		eventually(t, "the "+name+" user is cut off", func() bool { return maxStreams(conns[name]) == unreachable })
	}
	if maxStreams(conns["kept"]) == unreachable {
		t.Error("a valid user was cut off")
	}
}

// TestSecurityWebSocketAuthorization checks that the WebSocket port's credentials are valid there and nowhere else.
func TestSecurityWebSocketAuthorization(t *testing.T) {
	t.Parallel()
	for _, main := range []string{"", "authorization { user: main, password: pw }"} {
		p := &accessPort{address: freeAddress(t)}
		p.Server = leafServer(t, "hub", nil, "", main,
			fmt.Sprintf("websocket { listen: %q, no_tls: true, authorization { user: web, password: pw } }", p.address))
		for _, p.way = range []string{"client", "console", "WebSocket"} {
			for _, user := range []string{"", "main", "web"} {
				want := main == "" || user == "main"
				if p.way == "WebSocket" {
					want = user == "web"
				}
				equal(t, fmt.Sprintf("%q on %s with %q", user, p.way, main), p.connect(t, login{user: user, password: "pw"}) != nil, want)
			}
		}
	}
}

// TestSecurityMappedUserWithPassword checks on both servers that a mapped certificate does not replace a password.
func TestSecurityMappedUserWithPassword(t *testing.T) {
	t.Parallel()
	const accounts = `accounts { BOB { jetstream: enabled, users: [{user: "CN=bob", password: pw}] } }`
	for _, server := range []string{"cleat", "nats-server"} {
		for _, way := range []string{"TLS", "WebSocket", "leaf"} {
			t.Run(server+"/"+way, func(t *testing.T) {
				var command []string
				if server != "cleat" {
					command = []string{reference(t)}
				}
				p := newAccessPortOf(t, command, way, "verify_and_map: true, timeout: 10", accounts)
				for _, l := range []login{{}, {user: "any", password: "wrong"}, {user: "any", password: "pw"}} {
					l.certificate = "bob"
					equal(t, fmt.Sprintf("%+v is admitted", l), p.connect(t, l) != nil, l.password == "pw")
				}
			})
		}
	}
}
