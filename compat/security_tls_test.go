package compat

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// Certificates and authorities are changed as files, and SIGHUP has the server read them. Wherever it listens or dials, it shows the
// new ones from then on and trusts nobody else. Files that are broken change nothing.
func TestSecurityCertificatesChange(t *testing.T) {
	t.Parallel()
	t.Run("cleat", func(t *testing.T) { certificatesChange(t, nil) })
	t.Run("nats-server", func(t *testing.T) { certificatesChange(t, []string{reference(t)}) })
}

func certificatesChange(t *testing.T, command []string) {
	dir := t.TempDir()
	certificates(t, dir)
	other, err := net.Listen("tcp", "127.0.0.1:0") // Another server of the cluster, as far as the handshake.
	must(t, err)
	defer other.Close()
	https, ws, route := freeAddress(t), freeAddress(t), freeAddress(t)
	files := fmt.Sprintf(`tls { cert_file: "%s/server.pem", key_file: "%[1]s/server.key", ca_file: "%[1]s/ca.pem", verify: true, timeout: 5 }`, dir)
	server, err := process.OpenCommand(dir, fmt.Sprintf("http: \"127.0.0.1:0\"\nhttps: %q\n%s\nwebsocket { listen: %q, %s }\n"+
		"cluster { name: C, listen: %q, routes: [\"nats://%s\"], %s }", https, files, ws, files, route, other.Addr(), files), command)
	must(t, err)
	defer server.Close()

	check := func(t *testing.T) {
		t.Helper()
		for place, address := range map[string]string{"clients": server.Addr, "https": https, "websocket": ws, "cluster": route} {
			shown, err := certificateAt(dir, "app", address, place == "clients")
			if err != nil || !shown.Equal(certificate(t, dir, "server")) {
				t.Errorf("%s: %v, and not the certificate of now", place, err)
			}
		}
		if err := certificateFrom(t, dir, other); err != nil {
			t.Errorf("cluster, dialling: %v", err)
		}
	}
	check(t)
	certificates(t, dir)
	reload(t, server, "Reloaded server configuration")
	check(t)

	was, err := os.ReadFile(filepath.Join(dir, "server.pem"))
	must(t, err)
	writeFile(t, dir, "server.pem", "no certificate")
	reload(t, server, "Failed to reload server configuration")
	writeFile(t, dir, "server.pem", string(was))
	check(t)
	if t.Failed() {
		t.Logf("server log, last lines:\n%s", server.LogTail(20))
	}
}

// certificateAt is what a server shows. TLS 1.2 reports whether it accepts the client's, too.
func certificateAt(dir, name, address string, info bool) (*x509.Certificate, error) {
	c, err := peerConfig(dir, name)
	if err != nil {
		return nil, err
	}
	c.MaxVersion, c.ServerName = tls.VersionTLS12, "127.0.0.1"
	raw, err := net.DialTimeout("tcp", address, wait)
	if err != nil {
		return nil, err
	}
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(wait))
	if info {
		if _, err := bufio.NewReader(raw).ReadString('\n'); err != nil {
			return nil, err
		}
	}
	conn := tls.Client(raw, c)
	if err := conn.Handshake(); err != nil {
		return nil, err
	}
	return conn.ConnectionState().PeerCertificates[0], nil
}

// certificateFrom waits for a server that dials, shows its certificate of now and accepts that of the other side.
func certificateFrom(t *testing.T, dir string, l net.Listener) error {
	c, err := peerConfig(dir, "app")
	must(t, err)
	c.ClientAuth = tls.RequireAndVerifyClientCert
	l.(*net.TCPListener).SetDeadline(time.Now().Add(wait))
	for last := error(nil); ; {
		raw, err := l.Accept()
		if err != nil {
			return fmt.Errorf("%w, before that %v", err, last)
		}
		conn := tls.Server(raw, c)
		conn.SetDeadline(time.Now().Add(wait))
		last = conn.Handshake() // It may have begun before the certificates changed.
		raw.Close()
		if last == nil && conn.ConnectionState().PeerCertificates[0].Equal(certificate(t, dir, "server")) {
			return nil
		}
	}
}

// peerConfig shows a certificate and trusts the authority of the directory.
func peerConfig(dir, name string) (*tls.Config, error) {
	own, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"))
	if err != nil {
		return nil, err
	}
	pem, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(pem)
	return &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: pool, ClientCAs: pool}, err
}

func certificate(t *testing.T, dir, name string) *x509.Certificate {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"))
	must(t, err)
	return pair.Leaf
}

func freeAddress(t *testing.T) string {
	t.Helper()
	a, err := port.Address()
	must(t, err)
	return a
}

// reload sends SIGHUP and waits until the server has said once more what came of it.
func reload(t *testing.T, s *process.Server, says string) {
	t.Helper()
	count := func() int { return strings.Count(s.LogTail(1<<20), says) }
	before := count()
	must(t, syscall.Kill(s.Pid(), syscall.SIGHUP))
	for deadline := time.Now().Add(wait); count() == before; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the log does not say %q:\n%s", says, s.LogTail(20))
		}
	}
}

// The authority that an account server is trusted by can be changed, too.
func TestSecurityResolverCertificatesChange(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certificates(t, dir)
	o := newOperator(t)
	first, second := o.account("FIRST"), o.account("SECOND")
	tokens := map[string]string{first.Subject: o.sign(first), second.Subject: o.sign(second), o.sys.Subject: o.sign(o.sys)}
	accounts := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write([]byte(tokens[strings.TrimPrefix(r.URL.Path, "/jwt/v1/accounts/")]))
	}))
	accounts.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return peerConfig(dir, "server") }}
	accounts.StartTLS()
	defer accounts.Close()
	text, _, _ := strings.Cut(o.config("resolver: URL("+accounts.URL+"/jwt/v1/accounts/)"), "resolver_preload")
	server := process.New(t, text+"\nresolver_tls { ca_file: \""+dir+"/ca.pem\" }")
	connect := func(a *account) {
		t.Helper()
		nc, err := nats.Connect(server.URL(), append(a.user("user", nil), nats.MaxReconnects(0))...)
		if err != nil {
			t.Fatal(err)
		}
		nc.Close()
	}
	connect(first)
	certificates(t, dir)
	accounts.CloseClientConnections()
	reload(t, server, "Reloaded server configuration")
	connect(second)
}
