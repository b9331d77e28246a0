package dev

import (
	"bytes"
	"encoding/json"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// network carries the connections between servers, and can isolate a server. A partition is silent, as a real one is:
// connections stay open, and their data is lost.
type network struct {
	running sync.WaitGroup

	mu struct {
		sync.Mutex
		isolated map[string]bool // by server_name
		links    map[*link]bool
		closed   bool
	}
}

// link is a connection that one server has opened to another.
type link struct {
	conn     net.Conn // to the server that dialed
	from, to string   // guarded by network.mu; from is empty until the handshake arrives

	severed atomic.Bool // it may have lost data, so it never carries any again
}

func newNetwork() *network {
	n := &network{}
	n.mu.isolated, n.mu.links = map[string]bool{}, map[*link]bool{}
	return n
}

// listen forwards the connections to an address to the named server at backend, until the listener is closed.
func (n *network) listen(address, name, backend string) (net.Listener, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	n.running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			n.running.Go(func() { n.serve(&link{conn: conn, to: name}, backend) })
		}
	})
	return listener, nil
}

func (n *network) setIsolated(name string, isolated bool) {
	n.change(func() { n.mu.isolated[name] = isolated })
}

// close ends all connections. The caller has closed the listeners.
func (n *network) close() {
	n.change(func() { n.mu.closed = true })
	n.running.Wait()
}

// change calls f under the lock, and applies the new state to every link.
func (n *network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	for l := range n.mu.links { // order: each is handled alone
		cut := l.from != "" && l.from != l.to && (n.mu.isolated[l.from] || n.mu.isolated[l.to])
		if n.mu.closed || !cut && l.severed.Load() {
			l.conn.Close()
		} else if cut {
			l.severed.Store(true)
		}
	}
}

func (n *network) serve(l *link, backend string) {
	defer l.conn.Close()
	n.change(func() { n.mu.links[l] = true })
	defer n.change(func() { delete(n.mu.links, l) })
	var start bytes.Buffer
	from, err := readCaller(io.TeeReader(l.conn, &start))
	if err != nil {
		return
	}
	n.change(func() { l.from = from })
	if l.severed.Load() {
		l.copy(io.Discard, l.conn)
		return
	}
	target, err := net.DialTimeout("tcp", backend, time.Second)
	if err != nil {
		return
	}
	defer target.Close()
	n.running.Go(func() {
		l.copy(l.conn, target)
		l.conn.Close()
	})
	l.copy(target, io.MultiReader(&start, l.conn))
}

// copy forwards one direction until either side fails. It keeps reading a severed link, to notice its end.
func (l *link) copy(to io.Writer, from io.Reader) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if n > 0 && !l.severed.Load() {
			_, err = to.Write(buf[:n])
		}
		if err != nil {
			return
		}
	}
}

// readCaller returns the server name in the first frame of the peer protocol:
//
//	| length 4 | crc32c 4 | kind 1 | JSON |
func readCaller(r io.Reader) (string, error) {
	const headerBytes, handshakeBytesMax = 9, 64 << 10
	if _, err := io.CopyN(io.Discard, r, headerBytes); err != nil {
		return "", err
	}
	var handshake struct{ Name string }
	err := json.NewDecoder(io.LimitReader(r, handshakeBytesMax)).Decode(&handshake)
	return handshake.Name, err
}
