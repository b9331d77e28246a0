package preauth

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const signTime = 100 * time.Millisecond

// slowKey takes signTime for a signature, and counts those that overlap.
type slowKey struct {
	ed25519.PrivateKey
	signing, overlaps atomic.Int32
}

func (k *slowKey) Sign(r io.Reader, digest []byte, o crypto.SignerOpts) ([]byte, error) {
	if k.signing.Add(1) > 1 {
		k.overlaps.Add(1)
	}
	defer k.signing.Add(-1)
	time.Sleep(signTime)
	return k.PrivateKey.Sign(r, digest, o)
}

// securePort is a listener with one turn.
type securePort struct {
	pool   *Pool
	config *tls.Config
	key    *slowKey
}

func newSecurePort(t *testing.T) *securePort {
	public, private, _ := ed25519.GenerateKey(nil)
	der, err := x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), public, private)
	if err != nil {
		t.Fatal(err)
	}
	p := &securePort{pool: NewPool("test", Clients, slog.New(slog.DiscardHandler)), key: &slowKey{PrivateKey: private}}
	p.config = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: p.key}}, SessionTicketsDisabled: true}
	NewTurns(1).Pace(p.config)
	return p
}

// dial returns the client's end of a connection, and the result of the server's handshake.
func (p *securePort) dial(timeout time.Duration) (net.Conn, <-chan error) {
	near, far := net.Pipe()
	ticket, result := p.pool.Admit(far), make(chan error, 1)
	go func() {
		defer ticket.Release()
		defer far.Close()
		secure := tls.Server(&Replay{Conn: ticket.Meter(far)}, p.config)
		secure.SetDeadline(time.Now().Add(timeout))
		result <- secure.Handshake()
	}()
	return near, result
}

// buffered lets a client write while the server does, as a socket would.
type buffered struct {
	net.Conn
	queue chan []byte
}

func (b buffered) Write(p []byte) (int, error) {
	b.queue <- append([]byte(nil), p...)
	return len(p), nil
}

func (p *securePort) connect(timeout time.Duration, version uint16) error {
	near, result := p.dial(timeout)
	c := buffered{near, make(chan []byte, 8)}
	defer close(c.queue)
	go func() {
		for b := range c.queue {
			near.Write(b)
		}
	}()
	tls.Client(c, &tls.Config{InsecureSkipVerify: true, MaxVersion: version}).Handshake()
	return <-result
}

func TestNewestHandshakeGoesFirst(t *testing.T) {
	for name, tt := range map[string]struct {
		version uint16
		curves  []tls.CurveID
	}{
		"TLS 1.3": {version: tls.VersionTLS13}, "TLS 1.2": {version: tls.VersionTLS12},
		"second ClientHello": {tls.VersionTLS13, []tls.CurveID{tls.CurveP384}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newSecurePort(t)
				p.config.CurvePreferences = tt.curves
				var storm sync.WaitGroup
				var connected atomic.Int32
				begun := time.Now()
				for range 50 {
					storm.Go(func() {
						if p.connect(2*time.Second, tt.version) == nil {
							connected.Add(1)
						}
					})
				}
				time.Sleep(time.Second + time.Millisecond)
				asked := time.Now()
				if err := p.connect(2*time.Second, tt.version); err != nil || time.Since(asked) > 4*signTime {
					t.Errorf("the newest handshake took %s: %v", time.Since(asked), err)
				}
				storm.Wait()
				if n, took := connected.Load(), time.Since(begun); n < 17 || took > 2*time.Second+signTime {
					t.Errorf("%d clients connected, and the last gave up after %s", n, took)
				}
				if n := p.key.overlaps.Load(); n > 0 {
					t.Errorf("%d signatures were computed beside another", n)
				}
			})
		})
	}
}

// cutOff is a client that sends only the first bytes of its handshake, and reads nothing.
type cutOff struct {
	net.Conn
	bytes int
}

func (c cutOff) Write(p []byte) (int, error) { return c.Conn.Write(p[:min(len(p), c.bytes)]) }
func (c cutOff) Read([]byte) (int, error)    { return 0, io.EOF }

func TestSlowClientsHoldNoTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSecurePort(t)
		for _, bytes := range []int{0, 20, 1 << 20} {
			near, result := p.dial(time.Minute)
			defer func() { <-result }()
			tls.Client(cutOff{near, bytes}, &tls.Config{InsecureSkipVerify: true}).Handshake()
		}
		time.Sleep(time.Second)
		begun := time.Now()
		if err := p.connect(time.Second, 0); err != nil || time.Since(begun) != signTime {
			t.Errorf("the handshake took %s: %v", time.Since(begun), err)
		}
	})
}
