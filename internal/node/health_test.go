package node

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	monitored = "http_port: 8222\njetstream { store_dir: /data }\n"
	readiness = "/healthz?js-server-only=true"
	liveness  = "/healthz?js-enabled-only=true"
)

func (c *testCluster) httpClient() *http.Client {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return c.wires.Dial(ctx, address) }
	return &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
}

// expectPage checks the status of a monitoring page of server i, and that it contains the given texts.
func (c *testCluster) expectPage(i int, path string, status int, texts ...string) {
	c.t.Helper()
	client := c.httpClient()
	resp, err := client.Get(fmt.Sprintf("http://10.0.0.%d:8222%s", i, path))
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != status {
		c.t.Errorf("n%d %s: status %d, want %d: %.500s %v", i, path, resp.StatusCode, status, body, err)
	}
	for _, text := range texts {
		if !strings.Contains(string(body), text) {
			c.t.Errorf("n%d %s lacks %q: %.500s", i, path, text, body)
		}
	}
}

// selfSigned writes a certificate for the given hosts with its key, and appends the certificate to the file ca. It
// returns a tls block.
func selfSigned(t *testing.T, ca string, life time.Duration, hosts ...int) string {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now(), NotAfter: time.Now().Add(life)}
	template.Subject.CommonName = fmt.Sprint(hosts)
	for _, h := range hosts {
		template.IPAddresses = append(template.IPAddresses, net.IPv4(10, 0, 0, byte(h)))
	}
	cert, err2 := x509.CreateCertificate(nil, template, template, public, private)
	key, err3 := x509.MarshalPKCS8PrivateKey(private)
	text, file := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), filepath.Join(t.TempDir(), "cert.pem")
	trusted, _ := os.ReadFile(ca)
	err4 := os.WriteFile(ca, append(trusted, text...), 0o600)
	err5 := os.WriteFile(file, append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...), 0o600)
	if err := errors.Join(err, err2, err3, err4, err5); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("tls { cert_file: %q, key_file: %[1]q, ca_file: %q }", file, ca)
}

func TestCertificateExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		end := time.Now().Add(time.Minute).UTC()
		c.start(1, monitored+selfSigned(t, filepath.Join(t.TempDir(), "ca.pem"), time.Minute, 1), 1)
		time.Sleep(20 * time.Second)
		if !strings.Contains(c.logged(), "cert.pem expires at "+end.Format(time.RFC3339)) {
			t.Error("no warning at startup")
		}
		c.expectPage(1, "/varz", 200, `"tls_cert_not_after": "`+end.Format(time.RFC3339))
		c.expectPage(1, "/metrics", 200, `cleat_tls_certificate_expiry_timestamp_seconds{ca="false"`)
		c.expectPage(1, readiness, 200)
		time.Sleep(time.Minute)
		c.expectPage(1, readiness, 503, "cert.pem expired at")
		c.expectPage(1, liveness, 200)
	})
}

// A server is ready only while it can serve clients, and one that is alone does not advise a recovery.
func TestReadiness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.start(1, monitored, 1, 2, 3)
		time.Sleep(10 * time.Second)
		c.expectPage(1, readiness, 503, "10.0.0.2:6222: connection refused")
		c.expectPage(1, liveness, 200)
		c.expectPage(1, liveness+"&details=true", 200)
		c.expectPage(1, "/metrics", 200)
		c.start(2, monitored, 1, 2, 3)
		c.start(3, monitored, 1, 2, 3)
		c.start(4, "http_port: 8222", 1, 2, 3)
		time.Sleep(10 * time.Second)
		_, js := c.connect(1)
		if _, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b", Replicas: 3}); err != nil {
			t.Fatal(err)
		}
		c.stop(3)
		time.Sleep(20 * time.Second)
		for _, i := range []int{1, 2, 4} {
			c.expectPage(i, readiness, 200)
		}
		c.expectPage(1, "/healthz?details=true", 200, `"peer":"n3"`, "connection refused")
		c.stop(2)
		time.Sleep(30 * time.Second)
		c.expectPage(1, readiness, 503, `no connection to server \"n2\"`)
		if log := c.logged(); !strings.Contains(log, "reaches no majority") || strings.Contains(log, "recovery.md") {
			t.Error("a server in the minority must say so, and not advise a recovery")
		}
		c.stop(1)
		time.Sleep(10 * time.Second)
		c.expectPage(4, readiness, 503, "not connected to a server with JetStream")
	})
}

// A load balancer must not keep sending clients to a server that has closed its port and is still saving its state.
func TestStoppingServerIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		for i := 1; i <= 3; i++ {
			c.start(i, monitored, 1, 2, 3)
		}
		time.Sleep(10 * time.Second)
		c.connect(1) // The shutdown waits for its client to move.
		c.expectPage(1, readiness, 200)
		var stopped sync.WaitGroup
		defer stopped.Wait()
		stopped.Go(func() { c.stop(1) })
		synctest.Wait()
		c.expectPage(1, readiness, 503, "shutting down")
		c.expectPage(1, "/healthz", 200)
		c.expectPage(1, liveness, 200)
	})
}

// A publish that overlapping imports relay twice gets one answer.
func TestRelayedPublishIsAnsweredOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const accounts = `accounts {
			OWNER { jetstream: enabled, users: [{user: owner, password: x}], exports: [{service: "$JS.API.>"}, {service: "$KV.>"}] }
			GUEST { users: [{user: guest, password: x}], imports: [
				{service: {account: OWNER, subject: "$JS.API.>"}, to: "api.>"}
				{service: {account: OWNER, subject: "$KV.>"}, to: "api.$KV.>"}] }
		}`
		c := newTestCluster(t)
		c.start(1, monitored+accounts, 1, 2)
		c.start(2, monitored+accounts, 1, 2)
		c.start(3, accounts, 1, 2)
		time.Sleep(10 * time.Second)
		_, js := c.connect(1, nats.UserInfo("owner", "x"))
		if _, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		guest, _ := c.connect(3, nats.UserInfo("guest", "x"))
		if m, err := guest.Request("api.$KV.b.k", []byte("v"), time.Second); err != nil || !strings.Contains(string(m.Data), `"seq":1`) {
			t.Errorf("put: %v, %v", m, err)
		}
		if _, err := guest.Request("api.$KV.missing.k", nil, time.Second); !errors.Is(err, nats.ErrNoResponders) {
			t.Errorf("put to a missing bucket: %v", err)
		}
	})
}
