package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// peerTLS returns the configuration of a peer whose certificate is valid for the given addresses, and trusted by pool.
func peerTLS(t *testing.T, pool *x509.CertPool, addresses ...string) *tls.Config {
	t.Helper()
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour)}
	template.Subject.CommonName = strings.Join(addresses, " ")
	for _, a := range addresses {
		host, _, _ := net.SplitHostPort(a)
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(host))
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pool.AddCert(cert)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		RootCAs:      pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
	}
}

// A certificate for another host breaks only the connections to its server. Both sides name the cause.
func TestPeerCertificateErrorIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, pool := prepareTrio(t, 3), x509.NewCertPool()
		good, bad := peerTLS(t, pool, c.routes...), peerTLS(t, pool, "127.9.9.9:1")
		c.more = func(o *Options) { o.Route.TLS = func() *tls.Config { return good } }
		c.startAll()
		c.replicated(3)
		c.servers[2].Close()
		c.more = func(o *Options) { o.Route.TLS = func() *tls.Config { return bad } }
		c.start(2)
		time.Sleep(30 * time.Second)
		if all := c.servers[0].PeerErrors(); len(all) != 1 || all[0].Server != "n2" || !strings.Contains(all[0].Cause, "x509") {
			t.Errorf("n0 reports %v", all)
		}
		if err := c.servers[0].Serving(); err != nil {
			t.Errorf("n0: %v", err)
		}
		for _, err := range []error{c.servers[2].Serving(), c.servers[2].Stream("$G", "KV_b").Healthy()} {
			if err == nil || !strings.Contains(err.Error(), "rejects this server's certificate") || strings.Contains(err.Error(), "recover") {
				t.Errorf("n2 reports %v", err)
			}
		}
	})
}

// A server that alone cannot reach a bucket's only replica is not ready, although it has a meta leader.
func TestPartialPartitionFailsReadiness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		var blocked atomic.Pointer[[2]string]
		c.more = func(o *Options) {
			dial, from := o.Route.Dial, o.Route.Listen
			o.Route.Dial = func(ctx context.Context, to string) (net.Conn, error) {
				if b := blocked.Load(); b != nil && *b == [2]string{from, to} {
					return nil, syscall.EHOSTUNREACH
				}
				return dial(ctx, to)
			}
		}
		c.startAll()
		create(t, c.servers[0], bucket("b", 1, api.FileStorage))
		c.settled("KV_b", 1)
		home := c.homes("KV_b")[0]
		cut, other := (home+1)%3, (home+2)%3
		blocked.Store(&[2]string{c.routes[cut], c.routes[home]})
		c.servers[cut].Transport.Reconnect(c.servers[home].ServerID())
		time.Sleep(2 * strandedFor)
		if err := c.servers[cut].Serving(); err == nil || !strings.Contains(err.Error(), syscall.EHOSTUNREACH.Error()) {
			t.Errorf("the partitioned server reports %v", err)
		}
		c.servers[home].Close()
		time.Sleep(2 * strandedFor)
		for _, i := range []int{cut, other} {
			if err := c.servers[i].Serving(); err != nil {
				t.Errorf("a bucket that is down for everyone makes n%d unready: %v", i, err)
			}
		}
	})
}
