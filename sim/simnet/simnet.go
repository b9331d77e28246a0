// Package simnet is a network in memory for tests in a testing/synctest bubble. Its delays and losses follow from a seed.
package simnet

import (
	"context"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Network connects hosts. A connection is what TCP makes of it: an ordered stream of bytes each
// way, that may be late, stand still, or end anywhere. What is lost is sent again, and so is late.
type Network struct {
	mu        sync.Mutex
	seed      uint64
	distance  time.Duration // see Spread
	links     map[[2]string]*Link
	listeners map[string]*listener // by address
	halves    []*half              // of all connections, in the order in which they were made
}

// Link is the way from one host to another.
type Link struct {
	random *rand.Rand
	Cut    bool          // nothing arrives until it is healed
	Delay  time.Duration // of everything
	Jitter time.Duration // of some of it
	Loss   float64       // of writes that have to be sent again
	Rate   int           // bytes per second, shared by all connections; 0 means unlimited

	distance  time.Duration // the delay that remains when the link is healthy
	busyUntil time.Time     // when the bytes written so far have been transmitted
}

// Heal removes the faults of a link.
func (l *Link) Heal() {
	l.Cut, l.Loss, l.Delay, l.Jitter, l.Rate = false, 0, l.distance+100*time.Microsecond, 300*time.Microsecond, 0
}

const (
	resend      = 200 * time.Millisecond // until what was lost is sent again
	windowBytes = 1 << 20                // that may be under way
	connectTime = 2 * time.Second        // until whoever connects gives up
)

// New returns a network whose links are all healthy.
func New(seed uint64) *Network {
	return &Network{seed: seed, links: map[[2]string]*Link{}, listeners: map[string]*listener{}}
}

// Spread places the hosts apart: each link gets a permanent one-way delay between 0 and limit. Call it before the first
// connection.
func (w *Network) Spread(limit time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.distance = limit
}

// link finds a way; the caller holds the lock.
func (w *Network) link(from, to string) *Link {
	l := w.links[[2]string{from, to}]
	if l == nil {
		way := w.seed
		for _, c := range from + ">" + to {
			way = way*31 + uint64(c)
		}
		l = &Link{random: rand.New(rand.NewPCG(way, 7))}
		if w.distance > 0 {
			l.distance = time.Duration(l.random.Int64N(int64(w.distance)))
		}
		l.Heal()
		w.links[[2]string{from, to}] = l
	}
	return l
}

// Change changes a way, and lets what waits for it to be healed go on.
func (w *Network) Change(from, to string, f func(*Link)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.link(from, to))
	for _, h := range w.halves {
		if h.from == from && h.to == to {
			h.wakeAt(time.Now())
		}
	}
}

// Heal heals every link.
func (w *Network) Heal() {
	w.mu.Lock()
	ways := slices.Collect(maps.Keys(w.links))
	w.mu.Unlock()
	for _, way := range ways {
		w.Change(way[0], way[1], (*Link).Heal)
	}
}

// transmit returns when n more bytes have left the sender at the link's rate.
func (l *Link) transmit(now time.Time, n int) time.Time {
	if l.Rate == 0 {
		return now
	}
	if l.busyUntil.Before(now) {
		l.busyUntil = now
	}
	l.busyUntil = l.busyUntil.Add(time.Duration(n) * time.Second / time.Duration(l.Rate))
	return l.busyUntil
}

// late draws how long a write takes.
func (l *Link) late() time.Duration {
	d := l.Delay
	if l.Jitter > 0 {
		d += time.Duration(l.random.Int64N(int64(l.Jitter)))
	}
	for again := resend; l.Loss > 0 && l.random.Float64() < l.Loss; again *= 2 {
		d += again
	}
	return d
}

// Port is the network as one life of a host sees it. When that ends, so does everything that came from it.
type Port struct {
	w    *Network
	host string
	dead bool // under w.mu
}

// Plug begins a life of a host. Connections of the one before are answered with a reset from now on.
func (w *Network) Plug(host string) *Port {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.halves {
		if h.void && (h.from == host || h.to == host) {
			h.void = false
			h.reset()
		}
	}
	w.sweep()
	return &Port{w: w, host: host}
}

// Unplug ends a life. Of the end of a process its peers are told at once; of that of a machine they hear nothing.
func (p *Port) Unplug(silent bool) {
	w := p.w
	w.mu.Lock()
	defer w.mu.Unlock()
	p.dead = true
	for address, l := range w.listeners {
		if l.port == p {
			delete(w.listeners, address)
			wake(l.wake)
		}
	}
	for _, h := range w.halves {
		if h.writer != p && h.reader != p {
			continue
		}
		if silent {
			h.void = true
		} else {
			h.reset()
		}
		h.wakeAt(time.Now())
		wake(h.room)
	}
	w.sweep()
}

// sweep forgets connections that nobody reads any more.
func (w *Network) sweep() {
	w.halves = slices.DeleteFunc(w.halves, func(h *half) bool { return h.broken || h.left && !h.void })
}

// Listen takes connections.
func (p *Port) Listen(address string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	switch {
	case p.dead:
		return nil, syscall.ENETDOWN
	case p.w.listeners[address] != nil:
		return nil, syscall.EADDRINUSE
	}
	l := &listener{port: p, address: address, at: net.TCPAddrFromAddrPort(at), wake: make(chan struct{}, 1)}
	p.w.listeners[address] = l
	return l, nil
}

// Dial connects to another host.
func (p *Port) Dial(ctx context.Context, address string) (net.Conn, error) {
	to, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTime)
	defer cancel()
	p.w.mu.Lock()
	there, back := p.w.link(p.host, to), p.w.link(to, p.host)
	lost := there.Cut || back.Cut || p.dead
	trip := there.late() + back.late()
	p.w.mu.Unlock()
	if lost {
		<-ctx.Done()
		return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	}
	select {
	case <-ctx.Done():
		return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	case <-time.After(trip):
	}
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	l := p.w.listeners[address]
	if l == nil || p.dead {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	out := &half{from: p.host, to: to, writer: p, reader: l.port, link: there, alarm: time.NewTimer(0), room: make(chan struct{}, 1)}
	in := &half{from: to, to: p.host, writer: l.port, reader: p, link: back, alarm: time.NewTimer(0), room: make(chan struct{}, 1)}
	p.w.halves = append(p.w.halves, out, in)
	l.queue = append(l.queue, &conn{w: p.w, in: out, out: in})
	wake(l.wake)
	return &conn{w: p.w, in: in, out: out}, nil
}

type listener struct {
	port    *Port
	address string
	at      *net.TCPAddr
	queue   []*conn
	closed  bool
	wake    chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		l.port.w.mu.Lock()
		closed := l.closed || l.port.dead
		var c *conn
		if !closed && len(l.queue) > 0 {
			c, l.queue = l.queue[0], l.queue[1:]
		}
		l.port.w.mu.Unlock()
		switch {
		case closed:
			return nil, net.ErrClosed
		case c != nil:
			return c, nil
		}
		<-l.wake
	}
}

func (l *listener) Close() error {
	l.port.w.mu.Lock()
	defer l.port.w.mu.Unlock()
	if l.port.w.listeners[l.address] == l {
		delete(l.port.w.listeners, l.address)
	}
	l.closed = true
	for _, c := range l.queue {
		c.out.reset()
		c.in.reset()
	}
	l.queue = nil
	wake(l.wake)
	return nil
}

func (l *listener) Addr() net.Addr { return l.at }

// half is one direction of a connection. All but the channels is under the lock of the network.
type half struct {
	from, to       string
	link           *Link
	writer, reader *Port
	queue          []packet
	bytes          int       // in the queue
	last           time.Time // when the last of them arrives
	ended          bool      // the writer has closed it
	left           bool      // the reader has closed it
	broken         bool      // there was a reset: what is in the queue still arrives
	void           bool      // one of the machines is gone without a word
	room           chan struct{}
	alarm          *time.Timer // wakes the reader
	due            time.Time   // when it does; zero: the reader is not waiting
}

// packet is what one write sent.
type packet struct {
	data []byte
	at   time.Time
}

// wakeAt has a waiting reader look again at that time, at the latest.
func (h *half) wakeAt(at time.Time) {
	if at.Before(h.due) {
		h.due = at
		h.alarm.Reset(time.Until(at))
	}
}

func (h *half) reset() {
	h.broken = true
	h.wakeAt(time.Now())
	wake(h.room)
}

// conn is one end of a connection.
type conn struct {
	w       *Network
	in, out *half

	readUntil, writeUntil time.Time
}

func (c *conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	for {
		now := time.Now()
		c.w.mu.Lock()
		n, wait, err := c.take(b, now)
		if n > 0 || err != nil {
			c.in.due = time.Time{}
			c.w.mu.Unlock()
			return n, err
		}
		c.in.due = now.Add(wait)
		c.in.alarm.Reset(wait)
		c.w.mu.Unlock()
		<-c.in.alarm.C
	}
}

// take reads what has arrived, or tells how long to wait. The caller holds the lock.
func (c *conn) take(b []byte, now time.Time) (n int, wait time.Duration, err error) {
	h := c.in
	wait = time.Hour
	if !c.readUntil.IsZero() {
		if wait = c.readUntil.Sub(now); wait <= 0 {
			return 0, 0, os.ErrDeadlineExceeded
		}
	}
	switch {
	case h.left || h.reader.dead:
		return 0, 0, net.ErrClosed
	case h.link.Cut:
		return 0, wait, nil
	}
	for n < len(b) && len(h.queue) > 0 && !h.queue[0].at.After(now) {
		p := &h.queue[0]
		k := copy(b[n:], p.data)
		n += k
		if p.data = p.data[k:]; len(p.data) == 0 {
			h.queue = h.queue[1:]
		}
	}
	if n > 0 {
		if h.bytes >= windowBytes {
			wake(h.room)
		}
		h.bytes -= n
		return n, 0, nil
	}
	if len(h.queue) > 0 {
		return 0, min(wait, h.queue[0].at.Sub(now)), nil
	}
	switch {
	case h.broken:
		return 0, 0, syscall.ECONNRESET
	case h.ended && !h.void:
		return 0, 0, io.EOF
	}
	return 0, wait, nil
}

func (c *conn) Write(b []byte) (int, error) {
	for {
		now := time.Now()
		c.w.mu.Lock()
		h := c.out
		until := c.writeUntil
		var err error
		switch {
		case h.ended || h.writer.dead:
			err = net.ErrClosed
		case h.broken || h.left && !h.void:
			err = syscall.EPIPE
		case !until.IsZero() && !until.After(now):
			err = os.ErrDeadlineExceeded
		case h.bytes < windowBytes:
			if !h.void { // Else nobody is there to take it.
				at := h.link.transmit(now, len(b)).Add(h.link.late())
				if at.Before(h.last) {
					at = h.last
				}
				h.last = at
				h.queue = append(h.queue, packet{append([]byte(nil), b...), at})
				h.bytes += len(b)
				h.wakeAt(at)
			}
			c.w.mu.Unlock()
			return len(b), nil
		}
		c.w.mu.Unlock()
		if err != nil {
			return 0, err
		}
		if until.IsZero() {
			<-h.room
			continue
		}
		select {
		case <-h.room:
		case <-time.After(until.Sub(now)):
		}
	}
}

func (c *conn) Close() error {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	c.out.ended, c.in.left = true, true
	c.in.queue = nil
	c.w.sweep()
	for _, h := range []*half{c.in, c.out} {
		h.wakeAt(time.Now())
		wake(h.room)
	}
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.ParseIP(c.in.to)} }
func (c *conn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.in.from)} }

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	if c.readUntil = t; !t.IsZero() {
		c.in.wakeAt(t)
	}
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	c.writeUntil = t
	return nil
}

// BreakAll resets every connection between two hosts. What is under way arrives in part, so that it may end in the
// midst of a frame.
func (w *Network) BreakAll(a, b string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.halves {
		if h.from != a && h.from != b || h.to != a && h.to != b {
			continue
		}
		if n := len(h.queue); n > 0 {
			random := h.link.random
			h.queue = h.queue[:1+random.IntN(n)]
			last := &h.queue[len(h.queue)-1]
			last.data = last.data[:random.IntN(len(last.data)+1)]
		}
		h.reset()
	}
	w.sweep()
}

// wake tells one who waits to look again.
func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
