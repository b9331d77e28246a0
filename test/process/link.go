package process

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Mbit is one megabit per second, in the bytes per second of LinkOptions.Rate.
const Mbit = 1_000_000 / 8

// LinkOptions describes each direction of a Link.
type LinkOptions struct {
	Rate      int // bytes per second, shared by all connections
	RoundTrip time.Duration
	Queue     time.Duration // how long bytes can wait for the link before their sender is blocked; 100 ms by default
}

// Link is a client's slow link to its servers. It is a TCP proxy, so it needs no privileges. Its socket buffers are
// small, so that a backlog stays in the sender's socket, as it does on a real link.
type Link struct {
	options  LinkOptions
	up, down linkLine
	accepted atomic.Int64
	wg       sync.WaitGroup

	mu        sync.Mutex
	listeners []net.Listener
	conns     map[net.Conn]bool // nil after Close
}

// linkLine is one direction of a Link.
type linkLine struct {
	carried atomic.Int64

	mu   sync.Mutex
	free time.Time // when it has sent all bytes that it has taken
}

// NewLink returns a link that leads nowhere yet; see To. The caller must close it.
func NewLink(o LinkOptions) *Link {
	if o.Queue == 0 {
		o.Queue = 100 * time.Millisecond
	}
	return &Link{options: o, conns: make(map[net.Conn]bool)}
}

// To returns an address that leads through the link to the given one. Both have the same host, so that a server's
// certificate is valid for both.
func (l *Link) To(address string) (string, error) {
	config := net.ListenConfig{Control: shortBuffers(l.options.Rate)}
	listener, err := config.Listen(context.Background(), "tcp", net.JoinHostPort(hostOf(address), "0"))
	if err != nil {
		return "", err
	}
	l.mu.Lock()
	l.listeners = append(l.listeners, listener)
	l.mu.Unlock()
	l.wg.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			l.accepted.Add(1)
			l.wg.Go(func() { l.serve(client, address) })
		}
	})
	return listener.Addr().String(), nil
}

// Connections returns how many connections the link has accepted.
func (l *Link) Connections() int { return int(l.accepted.Load()) }

// Received returns the bytes that the link has carried to clients.
func (l *Link) Received() int64 { return l.down.carried.Load() }

// Needs returns the time that the link needs for so many bytes.
func (l *Link) Needs(bytes int64) time.Duration {
	return time.Duration(float64(bytes) / float64(l.options.Rate) * float64(time.Second))
}

// Reset closes the current connections, and drops their bytes.
func (l *Link) Reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		c.Close()
	}
}

// Close closes the link's addresses and connections.
func (l *Link) Close() {
	l.mu.Lock()
	for _, listener := range l.listeners {
		listener.Close()
	}
	for c := range l.conns {
		c.Close()
	}
	l.conns = nil
	l.mu.Unlock()
	l.wg.Wait()
}

func (l *Link) serve(client net.Conn, address string) {
	defer client.Close()
	dialer := net.Dialer{Timeout: 5 * time.Second, Control: shortBuffers(l.options.Rate)}
	server, err := dialer.Dial("tcp", address)
	if err != nil {
		return
	}
	defer server.Close()

	l.mu.Lock()
	open := l.conns != nil
	if open {
		l.conns[client], l.conns[server] = true, true
	}
	l.mu.Unlock()
	if !open {
		return
	}
	var both sync.WaitGroup
	both.Go(func() { l.carry(&l.up, server, client) })
	both.Go(func() { l.carry(&l.down, client, server) })
	both.Wait()

	l.mu.Lock()
	delete(l.conns, client)
	delete(l.conns, server)
	l.mu.Unlock()
}

// carry copies one direction of a connection. It stops reading while the line's queue is full.
func (l *Link) carry(line *linkLine, dst, src net.Conn) {
	inFlight := make(chan parcel, 1024)
	var deliver sync.WaitGroup
	deliver.Go(func() {
		for p := range inFlight {
			time.Sleep(time.Until(p.due))
			n, err := dst.Write(p.bytes)
			line.carried.Add(int64(n))
			if err != nil {
				src.Close()
			}
		}
		dst.Close()
	})
	buf := make([]byte, min(max(l.options.Rate/200, 1400), 256<<10))
	for {
		n, err := src.Read(buf)
		if err != nil {
			break
		}
		sent := line.reserve(l.Needs(int64(n)))
		inFlight <- parcel{slices.Clone(buf[:n]), sent.Add(l.options.RoundTrip / 2)}
		time.Sleep(time.Until(sent) - l.options.Queue)
	}
	close(inFlight)
	deliver.Wait()
}

// reserve occupies the line for a duration after the bytes that it has already taken, and returns the end of that time.
func (line *linkLine) reserve(d time.Duration) time.Time {
	line.mu.Lock()
	defer line.mu.Unlock()
	if now := time.Now(); line.free.Before(now) {
		line.free = now
	}
	line.free = line.free.Add(d)
	return line.free
}
