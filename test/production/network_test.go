//go:build unix

package production

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

// authority holds the generated certificates, by server name.
type authority struct {
	pool   *x509.CertPool
	issued map[string]tls.Certificate
}

func loadAuthority(t *testing.T, dir string, hosts []string) *authority {
	a := &authority{x509.NewCertPool(), map[string]tls.Certificate{}}
	if text, err := os.ReadFile(filepath.Join(dir, "ca.pem")); !a.pool.AppendCertsFromPEM(text) {
		t.Fatalf("no certificate authority: %v", err)
	}
	for _, host := range hosts {
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, host, "server.pem"), filepath.Join(dir, host, "server-key.pem"))
		if err != nil {
			t.Fatal(err)
		}
		a.issued[pair.Leaf.Subject.CommonName] = pair
	}
	return a
}

// network carries the connections between servers. It terminates TLS, to learn from the certificate which server dialed.
type network struct {
	t         *testing.T
	authority *authority
	isolated  atomic.Value // a server's name, or ""
}

// isolate silently holds back all traffic between one server and the others. An empty name heals the partition.
func (n *network) isolate(name string) { n.isolated.Store(name) }

// proxy returns an address that leads to a server's peer port.
func (n *network) proxy(name, peer string) string {
	host, _, _ := net.SplitHostPort(peer)
	l, err := tls.Listen("tcp", host+":0", &tls.Config{
		Certificates: []tls.Certificate{n.authority.issued[name]}, ClientCAs: n.authority.pool, ClientAuth: tls.RequireAndVerifyClientCert})
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() {
		n.isolate("")
		l.Close()
	})
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go n.serve(conn.(*tls.Conn), name, peer)
		}
	}()
	return l.Addr().String()
}

func (n *network) serve(near *tls.Conn, to, peer string) {
	defer near.Close()
	if near.Handshake() != nil {
		return
	}
	from := near.ConnectionState().PeerCertificates[0].Subject.CommonName
	far, err := tls.Dial("tcp", peer, &tls.Config{Certificates: []tls.Certificate{n.authority.issued[from]}, RootCAs: n.authority.pool})
	if err != nil {
		return
	}
	carry := func(dst, src net.Conn) {
		defer dst.Close()
		for buf := make([]byte, 32<<10); ; {
			size, err := src.Read(buf)
			for isolated := n.isolated.Load(); from != to && (isolated == from || isolated == to); isolated = n.isolated.Load() {
				time.Sleep(10 * time.Millisecond)
			}
			if _, failed := dst.Write(buf[:size]); err != nil || failed != nil {
				return
			}
		}
	}
	go carry(near, far)
	carry(far, near)
}
