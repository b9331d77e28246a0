package dial

import (
	"bufio"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

const ms = time.Millisecond

// server is a mock. The zero value is healthy.
type server struct {
	refuses bool          // connections
	drops   bool          // packets
	hung    bool          // it accepts connections
	denies  bool          // logins
	delay   time.Duration // before its first bytes
}

// network dials mock servers over pipes. The name "all" has the addresses 127.0.0.1 to 127.0.0.3.
type network struct {
	websocket bool

	mu      sync.Mutex
	servers map[string]server // by IP address
	dials   []string
	open    map[net.Conn]string
	current net.Conn // the server's end of the last login
}

func newNetwork(t *testing.T, servers ...server) *network {
	n := &network{open: make(map[net.Conn]string)}
	n.set(servers...)
	lookup := lookupHost
	lookupHost = func(context.Context, string) ([]string, error) {
		return []string{"127.0.0.1", "127.0.0.2", "127.0.0.3"}, nil
	}
	t.Cleanup(func() {
		time.Sleep(time.Minute) // Abandoned dials end.
		lookupHost = lookup
		n.mu.Lock()
		defer n.mu.Unlock()
		if len(n.open) > 0 {
			t.Errorf("sockets stay open: %v", n.open)
		}
	})
	return n
}

func (n *network) set(servers ...server) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.servers = make(map[string]server)
	for i, s := range servers {
		n.servers[fmt.Sprint("127.0.0.", i+1)] = s
	}
}

// urls lists the first servers.
func (n *network) urls(count int) string {
	var urls []string
	for i := range count {
		urls = append(urls, n.url(fmt.Sprint("127.0.0.", i+1)))
	}
	return strings.Join(urls, ",")
}

func (n *network) url(host string) string {
	if n.websocket {
		return "ws://" + host + ":1"
	}
	return host + ":1"
}

// connect uses the tool's timeout, and no randomness.
func (n *network) connect(t *testing.T, urls string, options ...nats.Option) (*nats.Conn, error) {
	nc, err := nats.Connect(urls, append([]nats.Option{nats.SetCustomDialer(n), nats.Timeout(5 * time.Second), nats.DontRandomize(),
		nats.ReconnectJitter(0, 0), nats.IgnoreAuthErrorAbort(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})}, options...)...)
	if err == nil {
		t.Cleanup(nc.Close)
	}
	return nc, err
}

func (n *network) Dial(_, address string) (net.Conn, error) {
	ip, _, _ := net.SplitHostPort(address)
	n.mu.Lock()
	s := n.servers[ip]
	n.dials = append(n.dials, ip)
	n.mu.Unlock()
	if s.refuses {
		return nil, errors.New("connection refused")
	}
	if s.drops {
		time.Sleep(5 * time.Second)
		return nil, errors.New("dial timeout")
	}
	near, far := net.Pipe()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.open[far] = ip
	go func() {
		n.serve(far, ip, s)
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.open, far)
	}()
	return near, nil
}

func (n *network) serve(conn net.Conn, ip string, s server) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	if s.hung {
		io.Copy(io.Discard, in)
		return
	}
	var upgrade string
	frame, next := func(text string) string { return text }, func() (string, error) { return in.ReadString('\n') }
	if n.websocket {
		request, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		accept := sha1.Sum([]byte(request.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
		upgrade = "HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: upgrade\r\nSec-WebSocket-Accept: " +
			base64.StdEncoding.EncodeToString(accept[:]) + "\r\n\r\n"
		frame = func(text string) string { return string([]byte{0x82, byte(len(text))}) + text }
		next = func() (string, error) { return readFrame(in) }
	}
	time.Sleep(s.delay)
	io.WriteString(conn, upgrade+frame(fmt.Sprintf("INFO {\"server_name\":%q,\"max_payload\":8000000}\r\n", ip)))
	for {
		line, err := next()
		switch {
		case err != nil:
			return
		case line == "SUB manual  1\r\n": // The test writes from now on.
			io.Copy(io.Discard, in)
		case line == "PING\r\n" && s.denies:
			io.WriteString(conn, frame("-ERR 'Authorization Violation'\r\n"))
			return
		case line == "PING\r\n":
			n.mu.Lock()
			n.current = conn
			n.mu.Unlock()
			go io.WriteString(conn, frame("PONG\r\n"))
		}
	}
}

func readFrame(in io.Reader) (string, error) {
	var head [2]byte
	_, err := io.ReadFull(in, head[:])
	size := int(head[1] & 0x7f)
	if size == 126 {
		_, err = io.ReadFull(in, head[:])
		size = int(head[0])<<8 | int(head[1])
	}
	if err != nil {
		return "", err
	}
	masked := make([]byte, 4+size)
	_, err = io.ReadFull(in, masked)
	for i := range size {
		masked[4+i] ^= masked[i%4]
	}
	return string(masked[4:]), err
}

// peer returns the server's end of the connection.
func (n *network) peer() net.Conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.current
}

func prepare(o *nats.Options) error {
	Prepare(o)
	return nil
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// bubble runs a test on a fake clock. Two collections empty nats.go's pool of timers, which belong to an earlier bubble.
func bubble(t *testing.T, test func(*testing.T)) {
	runtime.GC()
	runtime.GC()
	synctest.Test(t, test)
}
