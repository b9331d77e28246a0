package cleatkv_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// Each value needs longer than the pings and the flusher allow.
func TestFailoverKeepsASlowLink(t *testing.T) {
	t.Parallel()
	files, trust := certificate(t)
	websocket := must(port.Address())
	server := must(embedded.Start(embedded.WithConfig(
		fmt.Sprintf("tls { %s }, allow_non_tls: true, websocket { listen: %q, tls { %[1]s } }", files, websocket))))
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
	defer cancel()
	direct := must(nats.Connect(server.URL(), nats.Secure(trust), nats.Timeout(20*time.Second)))
	defer direct.Close()
	value := strings.Repeat("x", 1_000_000)
	must(must(must(jetstream.New(direct)).CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "B"})).PutString(ctx, "large", value))

	var transfers sync.WaitGroup // They mostly wait.
	defer transfers.Wait()
	for _, scheme := range []string{"nats://", "tls://", "wss://"} {
		for _, put := range []bool{false, true} {
			transfers.Go(func() {
				link := process.NewLink(process.LinkOptions{Rate: 2 * process.Mbit, RoundTrip: 80 * time.Millisecond})
				defer link.Close()
				address := direct.ConnectedAddr()
				options := []nats.Option{cleatkv.Failover(), nats.Timeout(20 * time.Second), nats.FlusherTimeout(2 * time.Second)}
				if scheme != "nats://" {
					options = append(options, nats.Secure(trust))
				}
				if scheme == "wss://" {
					address = websocket
				}
				nc := must(nats.Connect(scheme+must(link.To(address)), options...))
				defer nc.Close()
				kv := must(must(jetstream.New(nc)).KeyValue(ctx, "B"))
				var err error
				if put {
					_, err = kv.PutString(ctx, "copy", value)
				} else {
					_, err = kv.Get(ctx, "large")
				}
				if err != nil || link.Connections() != 1 {
					t.Errorf("%s, put %t: error %v with %d connections", scheme, put, err, link.Connections())
				}
			})
		}
	}
}

// certificate returns a server's TLS settings for 127.0.0.1, and a client's.
func certificate(t *testing.T) (server string, client *tls.Config) {
	source := httptest.NewTLSServer(nil)
	source.Close()
	key := must(x509.MarshalPKCS8PrivateKey(source.TLS.Certificates[0].PrivateKey))
	file := filepath.Join(t.TempDir(), "server.pem")
	check(os.WriteFile(file, append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: source.Certificate().Raw}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...), 0o600))
	client = &tls.Config{RootCAs: x509.NewCertPool()}
	client.RootCAs.AddCert(source.Certificate())
	return fmt.Sprintf("cert_file: %q, key_file: %[1]q, timeout: 20", file), client
}

// The lock's renewals, and the pings that check their server, wait behind the value for longer than a server may be silent.
func TestConnectStaysDuringASlowWrite(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	link := process.NewLink(process.LinkOptions{Rate: process.Mbit, RoundTrip: 50 * time.Millisecond})
	defer link.Close()
	urls := must(link.To(r.nc.ConnectedAddr())) + "," + r.url
	client := must(cleatkv.Connect(r.ctx, urls, nats.DontRandomize()))
	defer client.Close()
	kv, lock := must(client.KeyValue(r.ctx, "B")), must(must(client.Open(r.ctx, "B")).Lock(r.ctx, "lock"))
	defer lock.Unlock()
	_, err := kv.Put(r.ctx, "large", make([]byte, 800_000))
	if moves := client.Conn().Stats().Reconnects; err != nil || moves != 0 {
		t.Errorf("error %v after %d reconnects", err, moves)
	}
}
