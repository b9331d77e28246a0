// Package preauth bounds the connections of a port that have not authenticated: their number, the bytes that they have
// sent, the responses that they have not read, and the CPU time of their TLS handshakes.
//
// A full port evicts an old connection instead of refusing the new one. A real client authenticates within a few round
// trips, so it still gets through a flood, whereas a refusal would let idle connections lock it out. The victim comes
// from the address that uses the most, so a flood from one host does not affect the others.
package preauth

import (
	"cmp"
	"container/list"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// Limits apply to all unauthenticated connections of one port together.
type Limits struct {
	Connections int64
	InputBytes  int64
	OutputBytes int64 // 0: outputBytesMax
	// Grace is how long a connection is safe from eviction by newer ones. New connections wait in the listen queue
	// meanwhile, so the clients of a reconnect storm do not evict each other.
	Grace time.Duration
}

// The limits of each kind of port.
var (
	// Clients is for every port on which users log in. Its grace covers the default timeouts for TLS and CONNECT together.
	Clients    = Limits{Connections: 16384, InputBytes: 128 << 20, Grace: 5 * time.Second}
	Peers      = Limits{Connections: 1024, InputBytes: 16 << 20, Grace: 250 * time.Millisecond}
	Monitoring = Limits{Connections: 2048, InputBytes: 16 << 20, Grace: 250 * time.Millisecond}
)

// Within returns the limits for a port that has a share of so many bytes.
func (l Limits) Within(bytes int64) Limits {
	const connectionsMin, bytesEach = 1024, 4 << 10 // A login with TLS sends about 3 KiB.
	l.Connections = min(l.Connections, max(bytes/bytesEach, connectionsMin))
	l.InputBytes, l.OutputBytes = min(l.InputBytes, max(bytes, connectionsMin*bytesEach)), min(bytes, outputBytesMax)
	return l
}

const (
	outputBytesMax = 64 << 20
	outputsMin     = 4 // responses that fit whatever their size, because a large server has large metrics

	warnInterval = time.Minute
)

type resource int

const (
	connections resource = iota
	input
	output
	resources
)

func (r resource) String() string { return [...]string{"connections", "input", "output"}[r] }

// usage is an amount of each resource.
type usage [resources]int64

// Pool tracks the unauthenticated connections of one port.
type Pool struct {
	port  string
	limit usage
	grace time.Duration
	log   *slog.Logger
	freed chan struct{} // wakes Admit

	mu struct {
		sync.Mutex
		tickets list.List // of *Ticket, oldest first; without the evicted ones
		total   usage
		sources map[netip.Addr]*usage
		closing int64         // evicted and not yet released
		unfreed int64         // input of those connections
		drained chan struct{} // not nil while unfreed is too high; readers wait for it to be closed
		evicted int           // since the last warning
		warned  time.Time

		noTurn       int // handshakes that have timed out since warnedNoTurn
		warnedNoTurn time.Time
	}
}

// NewPool returns a pool for the port with the given name, which appears in the log.
func NewPool(port string, l Limits, log *slog.Logger) *Pool {
	p := &Pool{
		port: port, limit: usage{l.Connections, l.InputBytes, cmp.Or(l.OutputBytes, outputBytesMax)}, grace: l.Grace, log: log,
		freed: make(chan struct{}, 1),
	}
	p.mu.sources = make(map[netip.Addr]*usage)
	return p
}

// Ticket is the place of one connection in a pool. A nil Ticket is valid and counts nothing.
type Ticket struct {
	pool     *Pool
	conn     net.Conn
	addr     netip.Addr
	released atomic.Bool
	evicted  atomic.Bool
	removed  chan struct{} // closed on eviction or release

	handshake handshake

	// Guarded by pool.mu.
	element *list.Element // nil once evicted or released
	safe    time.Time     // until when newer connections cannot evict it
	used    usage
	source  *usage
	unfreed int64 // input at the time of eviction
}

// Admit adds a connection that was just accepted. Only the port's accept loop may call it. The caller must call Release
// on the ticket.
//
// If the pool is full, Admit blocks until a connection can be evicted. It also blocks while many evicted connections
// are not yet released, because they still hold memory.
func (p *Pool) Admit(c net.Conn) *Ticket {
	t := &Ticket{pool: p, conn: c, addr: sourceOf(c), removed: make(chan struct{})}
	for {
		victim, wait := p.tryAdmit(t)
		if wait == 0 {
			p.hangUp(victim, connections)
			return t
		}
		select {
		case <-p.freed:
		case <-time.After(wait):
		}
	}
}

func (p *Pool) tryAdmit(t *Ticket) (victim *Ticket, wait time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closing > p.limit[connections]/4 {
		return nil, time.Second
	}
	if p.mu.total[connections] >= p.limit[connections] {
		victim = p.victim(connections)
		if wait := time.Until(victim.safe); wait > 0 {
			return nil, wait
		}
		p.evict(victim)
	}
	t.source = p.mu.sources[t.addr]
	if t.source == nil {
		t.source = new(usage)
		p.mu.sources[t.addr] = t.source
	}
	t.element, t.safe = p.mu.tickets.PushBack(t), time.Now().Add(p.grace)
	t.add(connections, 1)
	return victim, 0
}

// sourceOf returns the address that a connection counts against. An IPv6 host usually controls a whole /64.
func sourceOf(c net.Conn) netip.Addr {
	remote, _ := netip.ParseAddrPort(c.RemoteAddr().String()) // Other kinds of addresses share the zero value.
	addr := remote.Addr().Unmap()
	if addr.Is6() {
		return netip.PrefixFrom(addr, 64).Masked().Addr()
	}
	return addr
}

// victim returns the connection to evict when r is exhausted. It takes the source that uses the most of r, and of its
// connections the oldest that uses at least their average.
func (p *Pool) victim(r resource) (victim *Ticket) {
	for e := p.mu.tickets.Front(); e != nil; e = e.Next() {
		t := e.Value.(*Ticket)
		if t.used[r]*t.source[connections] >= t.source[r] && (victim == nil || t.source[r] > victim.source[r]) {
			victim = t
			if 2*t.source[r] >= p.mu.total[r] {
				break // No source can use more.
			}
		}
	}
	return victim
}

func (p *Pool) evict(t *Ticket) {
	t.unfreed = t.used[input]
	p.mu.unfreed += t.unfreed
	if p.mu.unfreed > p.limit[input] && p.mu.drained == nil {
		p.mu.drained = make(chan struct{})
	}
	t.evicted.Store(true)
	p.remove(t)
	p.mu.closing++
	p.mu.evicted++
}

func (p *Pool) remove(t *Ticket) {
	for r := range resources {
		t.add(r, -t.used[r])
	}
	if t.source[connections] == 0 {
		delete(p.mu.sources, t.addr)
	}
	p.mu.tickets.Remove(t.element)
	t.element = nil
	close(t.removed)
}

// hangUp closes the connection of an evicted ticket, if t is not nil. The connection's owner then fails to read or
// write, and releases the ticket.
func (p *Pool) hangUp(t *Ticket, exhausted resource) {
	if t == nil {
		return
	}
	go func() { // Close waits for a raw read, within which the owner may be checking a password.
		if tcp, ok := t.conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0) // Otherwise the kernel keeps an unread response.
		}
		t.conn.Close()
	}()
	p.mu.Lock()
	evicted, due := p.mu.evicted, time.Since(p.mu.warned) >= warnInterval
	if due {
		p.mu.evicted, p.mu.warned = 0, time.Now()
	}
	p.mu.Unlock()
	if due {
		p.log.Warn("Closed unauthenticated connections because the port is at its limit",
			"port", p.port, "limit", exhausted.String(), "closed", evicted, "client", t.conn.RemoteAddr().String())
	}
}

func (t *Ticket) add(r resource, n int64) {
	t.used[r] += n
	t.source[r] += n
	t.pool.mu.total[r] += n
}

// charge adds n to the connection's use of a resource. It then evicts connections, possibly this one, until the pool is
// within its limit for that resource.
func (t *Ticket) charge(r resource, n int64) {
	if t == nil || n == 0 || t.released.Load() {
		return
	}
	p := t.pool
	var victims []*Ticket
	p.mu.Lock()
	if t.element != nil {
		t.add(r, n)
	}
	for p.mu.total[r] > p.limit[r] {
		victim := p.victim(r)
		p.evict(victim)
		victims = append(victims, victim)
	}
	p.mu.Unlock()
	for _, victim := range victims {
		p.hangUp(victim, r)
	}
}

// awaitDrain blocks while evicted connections still hold much input. Otherwise a busy server could read new input faster
// than it frees the old.
func (t *Ticket) awaitDrain() {
	if t.released.Load() {
		return
	}
	t.pool.mu.Lock()
	drained := t.pool.mu.drained
	t.pool.mu.Unlock()
	if drained != nil {
		select {
		case <-drained:
		case <-t.removed:
		}
	}
}

// HoldOutput counts a response of n bytes that stays in memory until the client has read it. The caller must call the
// returned function after the write.
func (t *Ticket) HoldOutput(n int) (done func()) {
	if t == nil {
		return func() {}
	}
	size := min(int64(n), t.pool.limit[output]/outputsMin)
	t.charge(output, size)
	return func() { t.charge(output, -size) }
}

// AwaitVerdict protects the connection from newer ones until the deadline for checking its credentials. Evicting it would
// not stop a slow check, so in a reconnect storm the server would check only connections that it has already closed.
func (t *Ticket) AwaitVerdict(deadline time.Time) {
	if t == nil || t.released.Load() {
		return
	}
	p := t.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if t.element != nil && deadline.After(t.safe) {
		t.safe = deadline
		p.mu.tickets.MoveToBack(t.element)
	}
}

// renew forgets the input of a completed request. The connection is then the last to be evicted, but has no grace period:
// otherwise keep-alive connections that repeat a request could block the port for good.
func (t *Ticket) renew() {
	p := t.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if t.element != nil {
		t.add(input, -t.used[input])
		t.safe = time.Time{}
		p.mu.tickets.MoveToBack(t.element)
	}
}

// Release takes the connection out of the pool, because it has authenticated or ended. Further calls do nothing.
func (t *Ticket) Release() {
	if t == nil || t.released.Swap(true) {
		return
	}
	t.handshake.endTurn(nil)
	p := t.pool
	p.mu.Lock()
	if t.element != nil {
		p.remove(t)
	} else {
		p.mu.closing--
		p.mu.unfreed -= t.unfreed
		if p.mu.unfreed <= p.limit[input]/2 && p.mu.drained != nil {
			close(p.mu.drained)
			p.mu.drained = nil
		}
	}
	p.mu.Unlock()
	select {
	case p.freed <- struct{}{}:
	default:
	}
}

// Meter returns c with its input counted against the ticket until Release. It belongs below TLS, so that handshake
// messages count too.
func (t *Ticket) Meter(c net.Conn) net.Conn {
	if t == nil {
		return c
	}
	return &metered{c, t}
}

type metered struct {
	net.Conn
	ticket *Ticket
}

func (m *metered) Read(p []byte) (int, error) {
	m.ticket.handshake.endTurn(nil)
	m.ticket.awaitDrain()
	if m.ticket.evicted.Load() { // The socket closes asynchronously, and further input would not be counted.
		return 0, net.ErrClosed
	}
	n, err := m.Conn.Read(p)
	m.ticket.charge(input, int64(max(n, 0)))
	if err == nil {
		err = m.ticket.resumeHandshake()
	}
	if errors.Is(err, ErrNoTurn) {
		n = 0 // TLS would process the input before the error.
	}
	return n, err
}

func (m *metered) Write(p []byte) (int, error) {
	h := &m.ticket.handshake
	if h.retry.Load() != nil && h.turn.Load() != nil { // This answers the second ClientHello.
		h.retry.Store(nil)
	}
	h.endTurn(p)
	return m.Conn.Write(p)
}

func (m *metered) SetDeadline(t time.Time) error {
	m.noteDeadline(t)
	return m.Conn.SetDeadline(t)
}

func (m *metered) SetReadDeadline(t time.Time) error {
	m.noteDeadline(t)
	return m.Conn.SetReadDeadline(t)
}

// noteDeadline makes a read deadline apply to the wait for a turn too.
func (m *metered) noteDeadline(t time.Time) {
	if !m.ticket.released.Load() {
		m.ticket.handshake.deadline.Store(new(t))
	}
}

// Ticket implements Carrier.
func (m *metered) Ticket() *Ticket { return m.ticket }

// Carrier is a connection that was admitted by another listener, such as a WebSocket.
type Carrier interface{ Ticket() *Ticket }

// TicketOf returns the ticket that c carries, or nil.
func TicketOf(c net.Conn) *Ticket {
	if carrier, ok := c.(Carrier); ok {
		return carrier.Ticket()
	}
	return nil
}

// Replay is a connection whose Read first returns Prefix, the bytes that were read before a TLS handshake began.
type Replay struct {
	net.Conn
	Prefix []byte
}

func (c *Replay) Read(p []byte) (int, error) {
	if len(c.Prefix) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.Prefix)
	c.Prefix = c.Prefix[n:]
	return n, nil
}

// NetConn returns the underlying connection.
func (c *Replay) NetConn() net.Conn { return c.Conn }

// Socket returns the accepted connection, below any TLS or HTTP. It returns nil for a nil ticket.
func (t *Ticket) Socket() net.Conn {
	if t == nil {
		return nil
	}
	return t.conn
}
