//go:build unix

package production

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

// authority issues the servers' certificates, as NAME.pem and NAME-key.pem.
type authority struct {
	t      *testing.T
	dir    string
	pool   *x509.CertPool
	issued map[string]tls.Certificate
}

func newAuthority(t *testing.T, dir string) *authority {
	a := &authority{t, dir, x509.NewCertPool(), map[string]tls.Certificate{}}
	a.issue("ca")
	a.pool.AddCert(a.issued["ca"].Leaf)
	return a
}

func (a *authority) issue(name string) {
	key, keyErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().AddDate(2, 0, 0),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: name == "ca", BasicConstraintsValid: true}
	signer, ok := a.issued["ca"]
	if !ok {
		signer = tls.Certificate{Leaf: template, PrivateKey: key}
	}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, signer.Leaf, key.Public(), signer.PrivateKey)
	private, marshalErr := x509.MarshalPKCS8PrivateKey(key)
	certFile, keyFile := filepath.Join(a.dir, name+".pem"), filepath.Join(a.dir, name+"-key.pem")
	writeErr := errors.Join(os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600),
		os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600))
	pair, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err := errors.Join(keyErr, certErr, marshalErr, writeErr, err); err != nil {
		a.t.Fatal(err)
	}
	a.issued[name] = pair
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
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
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
