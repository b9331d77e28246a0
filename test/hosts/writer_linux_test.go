package hosts

import (
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/wait"
)

// writer is an application on the workstation's network that writes to the bucket "ledger" throughout a test.
type writer struct {
	*site
	ledger *ledger.Ledger
	bucket jetstream.KeyValue
}

// Dial connects to a host from the workstation's network namespace.
func (w *writer) Dial(network, address string) (conn net.Conn, err error) {
	var host, port int
	if _, err := fmt.Sscanf(address, "n%d.example.com:%d", &host, &port); err != nil {
		return nil, err
	}
	namespace, err := os.Open("/run/netns/" + w.name + "-ws")
	if err != nil {
		return nil, err
	}
	defer namespace.Close()
	var dialing sync.WaitGroup
	dialing.Go(func() {
		runtime.LockOSThread() // Without an unlock, the thread ends with the goroutine.
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err == nil {
			conn, err = net.DialTimeout(network, fmt.Sprintf("10.77.0.1%d:%d", host, port), time.Second)
		}
	})
	dialing.Wait()
	return conn, err
}

// authorities returns the certificates that the guide has told the operator to distribute so far.
func (w *writer) authorities() (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	for _, file := range []string{"ops/prod/ca.pem", "ops/new/prod/ca.pem"} {
		text, _ := os.ReadFile(w.shared(file)) // The second exists only after the loss of the first.
		pool.AppendCertsFromPEM(text)
	}
	return pool, nil
}

func (s *site) startWriter(user, password string) *writer {
	w := &writer{site: s, ledger: ledger.New("ledger")}
	s.run("ws", "cleat kv add ledger")
	nc, err := nats.Connect("n1.example.com,n2.example.com,n3.example.com", nats.SetCustomDialer(w), nats.SkipHostLookup(), nats.Timeout(10*time.Second),
		nats.UserInfo(user, strings.TrimSpace(password)), nats.ClientTLSConfig(nil, w.authorities), nats.MaxReconnects(-1), nats.ReconnectBufSize(-1))
	s.must(err)
	js, err := jetstream.New(nc)
	s.must(err)
	w.bucket, err = js.KeyValue(s.Context(), "ledger")
	s.must(err)
	var writing sync.WaitGroup
	writing.Go(func() {
		for pace := time.Tick(100 * time.Millisecond); s.Context().Err() == nil; <-pace {
			key, value := w.ledger.Next("k")
			revision, err := w.bucket.PutString(s.Context(), key, value)
			w.ledger.End(value, ledger.OutcomeOf(err), revision)
		}
	})
	s.Cleanup(func() {
		writing.Wait()
		nc.Close()
		n := w.ledger.Count()
		s.Logf("%d writes acknowledged, %d refused, %d unknown", n[ledger.Acknowledged], n[ledger.Refused], n[ledger.Unknown])
	})
	return w
}

// check waits for another acknowledged write, and compares the bucket with the ledger.
func (w *writer) check() {
	w.Helper()
	before := w.ledger.Count()[ledger.Acknowledged]
	wait.True(w, "a write", func() bool { return w.ledger.Count()[ledger.Acknowledged] > before })
	began := time.Now()
	var stored []ledger.Record
	wait.For(w, "the bucket's contents", func() (err error) {
		stored, err = ledger.Read(w.Context(), w.bucket)
		return err
	})
	w.must(w.ledger.Check(stored, began))
}
