package node

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/sys/preauth"
)

const allPorts = `
listen: 10.0.0.1:4222
http: 10.0.0.1:8222
prof_port: 6060
server_name: n1
jetstream { store_dir: /data }
authorization { user: u, password: p, timeout: 10 }
websocket { listen: 10.0.0.1:8080, no_tls: true, compression: true, handshake_timeout: "10s" }
leafnodes { listen: 10.0.0.1:7422, authorization { timeout: 10 } }
kv { http: "10.0.0.1:8223" }
`

// clusterPort is separate, because the client ports stay closed while the cluster has not formed.
const clusterPort = `cluster { name: C, listen: 10.0.0.1:6222, routes: ["nats://10.0.0.1:6222"] }`

var httpPorts = map[string]string{"monitoring": "8222", "profiling": "6060", "websocket": "8080", "api": "8223"}

// withAllPorts runs a test against a server that has every listener, on a simulated network and clock.
func withAllPorts(t *testing.T, name string, test func(t *testing.T, dial func(port string) net.Conn)) {
	t.Run(name, func(t *testing.T) {
		defer func(limits preauth.Limits) { preauth.Clients = limits }(preauth.Clients)
		preauth.Clients.Connections = 1024 // The real number of connections takes about a gigabyte.
		path := filepath.Join(t.TempDir(), "conf")
		text := allPorts
		if strings.Contains(name, "cluster") {
			text += clusterPort
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(t *testing.T) {
			f, err := config.ParseFlags("cleat", []string{"-c", path})
			if err != nil {
				t.Fatal(err)
			}
			c, err := config.Load(f)
			if err != nil {
				t.Fatal(err)
			}
			ctx, stop := context.WithCancel(t.Context())
			wires, ended := &network{listeners: map[string]*listener{}}, make(chan error)
			listen := func(address string) (net.Listener, error) {
				l, err := wires.Listen(address)
				return addressedListener{l}, err
			}
			go func() {
				ended <- Run(ctx, Options{
					Flags: f, Config: c, Log: Log{Logger: slog.New(slog.DiscardHandler)},
					World: World{FS: vfs.NewMem(), ListenOn: listen, Dial: wires.Dial},
				})
			}()
			var conns []net.Conn
			defer func() {
				for _, c := range conns {
					c.Close()
				}
				stop()
				if err := <-ended; err != nil {
					t.Error(err)
				}
				time.Sleep(time.Minute) // HTTP connections linger after an error.
			}()
			time.Sleep(5 * time.Second)
			test(t, func(port string) net.Conn {
				c, err := wires.Dial(ctx, "10.0.0.1:"+port)
				if err != nil {
					t.Fatal(err)
				}
				conns = append(conns, c)
				return c
			})
		})
	})
}

// addressedListener gives pipes a remote IP address, which the HTTP API requires.
type addressedListener struct{ net.Listener }

func (l addressedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return relayed{Conn: c, remote: &net.TCPAddr{IP: net.IPv4(10, 0, 0, 2), Port: 1}}, nil
}

// hold sends text and discards the answers. open counts the connection until the server closes it.
func hold(c net.Conn, text string, open *atomic.Int64) {
	open.Add(1)
	if text != "" {
		go io.WriteString(c, text)
	}
	go func() {
		io.Copy(io.Discard, c)
		open.Add(-1)
	}()
}

func statusOf(t *testing.T, c net.Conn, request string) int {
	t.Helper()
	go io.WriteString(c, request)
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	return r.StatusCode
}

func TestHTTPHeadersAreBounded(t *testing.T) {
	for name, port := range httpPorts {
		withAllPorts(t, name, func(t *testing.T, dial func(string) net.Conn) {
			const start = "GET /healthz HTTP/1.1\r\nHost: h\r\nCookie: "
			const tooLarge = http.StatusRequestHeaderFieldsTooLarge
			if got := statusOf(t, dial(port), start+strings.Repeat("x", 60<<10)+"\r\n\r\n"); got == tooLarge {
				t.Error("a cookie of 60 KiB was refused")
			}
			if got := statusOf(t, dial(port), start+strings.Repeat("x", 200<<10)+"\r\n\r\n"); got != tooLarge {
				t.Errorf("status %d for a header of 200 KiB", got)
			}
		})
	}
}

func TestUnauthenticatedConnectionsAreBounded(t *testing.T) {
	header := "GET / HTTP/1.1\r\nX: " + strings.Repeat("x", 60<<10)
	for _, tt := range []struct {
		name, port, text string
		dialed, most     int64
	}{
		{"idle monitoring", "8222", "G", 2200, 2048},
		{"idle profiling", "6060", "", 2200, 2048},
		{"idle websocket", "8080", "", 1100, 1024},
		{"idle api", "8223", "", 1100, 1024},
		{"idle client", "4222", "", 1100, 1024},
		{"idle leaf", "7422", "", 1100, 1024},
		{"idle cluster", "6222", "", 1100, 1024},
		{"monitoring headers", "8222", header, 400, 280},
		{"leaf payloads", "7422", "LMSG a 1000000\r\n" + strings.Repeat("x", 900<<10), 200, 160},
	} {
		withAllPorts(t, tt.name, func(t *testing.T, dial func(string) net.Conn) {
			var open atomic.Int64
			for range tt.dialed {
				hold(dial(tt.port), tt.text, &open)
			}
			time.Sleep(1500 * time.Millisecond) // With the grace period, for which dial has waited, less than any timeout.
			if n := open.Load(); n > tt.most || n < tt.most/2 {
				t.Errorf("%d connections are open, want at most %d and at least half as many", n, tt.most)
			}
			if got := statusOf(t, dial("8222"), "GET /healthz?js-enabled-only=true HTTP/1.1\r\nHost: h\r\n\r\n"); got != http.StatusOK {
				t.Errorf("/healthz answers %d", got)
			}
		})
	}
}

const upgradeRequest = "GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n" +
	"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"

func TestUnauthenticatedConnectionsTimeOut(t *testing.T) {
	withAllPorts(t, "all", func(t *testing.T, dial func(string) net.Conn) {
		open := make(map[string]*atomic.Int64)
		try := func(name, port, text string) {
			open[name] = new(atomic.Int64)
			hold(dial(port), text, open[name])
		}
		for name, port := range httpPorts {
			try(name+", idle after a request", port, "GET /none HTTP/1.1\r\nHost: h\r\n\r\n")
			try(name+", missing body", port, "GET /none HTTP/1.1\r\nHost: h\r\nContent-Length: 1000\r\n\r\n")
		}
		hugeFrame := "\x82\xff\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00"
		try("unfinished frame", "8080", upgradeRequest+hugeFrame+strings.Repeat("x", 5<<20))
		time.Sleep(3 * time.Minute)
		for name, n := range open {
			if n.Load() != 0 {
				t.Errorf("%s: still open", name)
			}
		}
	})
}

func TestAuthenticatedConnectionsSurviveFlood(t *testing.T) {
	const connect = `CONNECT {"user":"u","pass":"p","name":"remote"}` + "\r\n"
	for _, tt := range []struct{ name, port, text string }{
		{"client", "4222", connect},
		{"leaf", "7422", connect},
		{"websocket", "8080", upgradeRequest + frame(2, connect)},
		{"api", "8223", "GET /v1/kv/b/k HTTP/1.1\r\nHost: h\r\nAuthorization: Basic dTpw\r\n\r\n"},
	} {
		withAllPorts(t, tt.name, func(t *testing.T, dial func(string) net.Conn) {
			var member, flood atomic.Int64
			hold(dial(tt.port), tt.text, &member)
			time.Sleep(time.Second)
			for range 1100 {
				hold(dial(tt.port), "", &flood)
			}
			time.Sleep(1500 * time.Millisecond)
			if member.Load() != 1 {
				t.Error("the authenticated connection was closed")
			}
		})
	}
}
