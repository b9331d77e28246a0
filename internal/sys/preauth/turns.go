package preauth

import (
	"bytes"
	"container/list"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// ErrNoTurn fails a TLS handshake whose client has left, or whose time has run out, before the server could compute it.
// Turns has logged that already.
var ErrNoTurn = errors.New("the server is busy with other TLS handshakes")

// turnWaitMax bounds the wait of a connection that has no deadline.
const turnWaitMax = 10 * time.Second

// Turns bounds the TLS handshakes that a server computes at a time. The newest one goes first: in a queue that is longer
// than the clients' timeout, the oldest first would answer only clients that have given up.
//
// A turn lasts from a complete ClientHello until the connection next reads or writes, so it never waits for a client.
type Turns struct {
	mu      sync.Mutex
	free    int
	waiting list.List // of chan struct{}, newest first
}

// NewTurns returns Turns for n concurrent handshakes.
func NewTurns(n int) *Turns { return &Turns{free: n} }

// Pace makes the server side of a configuration wait for a turn. It applies to connections that pass Ticket.Meter. Layers
// between that and TLS must have a NetConn method that returns the connection below.
func (t *Turns) Pace(config *tls.Config) {
	next := config.GetConfigForClient
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if err := ticketBelow(hello.Conn).awaitTurn(t); err != nil || next == nil {
			return nil, err
		}
		return next(hello)
	}
}

func ticketBelow(c net.Conn) *Ticket {
	for {
		if t := TicketOf(c); t != nil {
			return t
		}
		layer, ok := c.(interface{ NetConn() net.Conn })
		if !ok {
			return nil
		}
		c = layer.NetConn()
	}
}

// take waits for a turn until the deadline, or until cancel is closed, and reports whether it got one.
func (t *Turns) take(deadline time.Time, cancel <-chan struct{}) bool {
	t.mu.Lock()
	if t.free > 0 {
		t.free--
		t.mu.Unlock()
		return true
	}
	granted := make(chan struct{})
	place := t.waiting.PushFront(granted)
	t.mu.Unlock()

	timeout := time.NewTimer(time.Until(deadline))
	defer timeout.Stop()
	select {
	case <-granted:
		return true
	case <-timeout.C:
	case <-cancel:
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	select {
	case <-granted:
		t.passLocked()
	default:
		t.waiting.Remove(place)
	}
	return false
}

func (t *Turns) pass() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.passLocked()
}

func (t *Turns) passLocked() {
	if newest := t.waiting.Front(); newest != nil {
		close(t.waiting.Remove(newest).(chan struct{}))
	} else {
		t.free++
	}
}

// handshake is a connection's state in Turns.
type handshake struct {
	turn     atomic.Pointer[Turns]     // nil unless it holds one
	retry    atomic.Pointer[Turns]     // set while it awaits a second ClientHello
	deadline atomic.Pointer[time.Time] // of the connection's reads
}

// awaitTurn blocks until the connection may compute its handshake.
func (t *Ticket) awaitTurn(turns *Turns) error {
	if t == nil {
		return nil
	}
	deadline := time.Now().Add(turnWaitMax)
	if own := t.handshake.deadline.Load(); own != nil && !own.IsZero() {
		deadline = *own
	}
	if !turns.take(deadline, t.removed) {
		t.pool.noteNoTurn()
		return ErrNoTurn
	}
	runtime.Gosched() // Established connections go first, and newer handshakes reach the queue.
	if rawio.Closed(t.conn) {
		turns.pass()
		return ErrNoTurn
	}
	t.handshake.turn.Store(turns)
	return nil
}

// helloRetry is the random value of a ServerHello that asks for a second ClientHello (RFC 8446, 4.1.3).
var helloRetry = sha256.Sum256([]byte("HelloRetryRequest"))

// endTurn gives up the connection's turn, if it has one, before it sends these bytes.
func (h *handshake) endTurn(sent []byte) {
	if h.turn.Load() == nil {
		return
	}
	if turns := h.turn.Swap(nil); turns != nil {
		turns.pass()
		if bytes.Contains(sent, helloRetry[:]) { // The signature is yet to be computed.
			h.retry.Store(turns)
		}
	}
}

// resumeHandshake takes another turn for input that may complete a second ClientHello.
func (t *Ticket) resumeHandshake() error {
	turns := t.handshake.retry.Load()
	if turns == nil {
		return nil
	}
	return t.awaitTurn(turns)
}

// noteNoTurn logs that a handshake has timed out, at most once in warnInterval.
func (p *Pool) noteNoTurn() {
	p.mu.Lock()
	p.mu.noTurn++
	count, due := p.mu.noTurn, time.Since(p.mu.warnedNoTurn) >= warnInterval
	if due {
		p.mu.noTurn, p.mu.warnedNoTurn = 0, time.Now()
	}
	p.mu.Unlock()
	if due {
		p.log.Warn("TLS handshakes timed out because the server is short of CPU time; the newest are served first",
			"port", p.port, "closed", count)
	}
}
