package watches

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
)

// proxy stands between a client and a server. Until release, it withholds heartbeats and flow control requests, so a
// large listing stalls, and it drops the deliveries beyond a limit.
type proxy struct {
	net.Listener
	limit     int64
	delivered atomic.Int64 // including the dropped ones
	described atomic.Int64 // replies to requests for a consumer's info

	mu       sync.Mutex
	target   string
	released bool
	conns    []net.Conn
}

func newProxy(t *testing.T, target string, limit int64) *proxy {
	p := &proxy{Listener: must(net.Listen("tcp", "127.0.0.1:0")), target: target, limit: limit}
	t.Cleanup(func() {
		_ = p.Close()
		p.release("")
	})
	go func() {
		for client, err := p.Accept(); err == nil; client, err = p.Accept() {
			go p.serve(client)
		}
	}()
	return p
}

func (p *proxy) connected() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns) > 0
}

// release cuts the connections, and passes new ones to target unchanged. An empty target refuses them.
func (p *proxy) release(target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.target, p.released, p.conns = target, true, nil
}

func (p *proxy) serve(client net.Conn) {
	defer client.Close()
	p.mu.Lock()
	server, err := net.Dial("tcp", p.target)
	released := p.released
	p.conns = append(p.conns, client)
	p.mu.Unlock()
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(server, client) // Either side may close at any time.
		_ = server.Close()
	}()
	if released {
		_, _ = io.Copy(client, server)
		return
	}
	for r := bufio.NewReader(server); ; {
		frame, err := readFrame(r)
		if err != nil {
			return
		}
		if bytes.Contains(frame, []byte("\r\nNATS/1.0 100 ")) || bytes.Contains(frame, []byte(" $JS.ACK.")) && p.delivered.Add(1) > p.limit {
			continue
		}
		if _, err := client.Write(frame); err != nil {
			return
		}
		if bytes.Contains(frame, []byte("consumer_info_response")) {
			p.described.Add(1)
		}
	}
}

// readFrame reads one line of the protocol, with its message if it has one.
func readFrame(r *bufio.Reader) ([]byte, error) {
	line, err := r.ReadBytes('\n')
	if err != nil || !bytes.HasPrefix(line, []byte("MSG ")) && !bytes.HasPrefix(line, []byte("HMSG ")) {
		return line, err
	}
	fields := bytes.Fields(line)
	body := make([]byte, must(strconv.Atoi(string(fields[len(fields)-1])))+2)
	_, err = io.ReadFull(r, body)
	return append(line, body...), err
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
