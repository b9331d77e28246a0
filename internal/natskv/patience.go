package natskv

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv/dial"
)

const (
	// bulkBytes is more than a connection receives in pings, heartbeats and small replies between two checks.
	bulkBytes = 4 << 10

	overtimePoll = 100 * time.Millisecond
	pingsMax     = 8

	// farOff is the deadline for those calls of nats.go that need one, when something else bounds the wait.
	farOff = 24 * time.Hour
)

// received returns the bytes that a connection has read. It is always 0 if the connection does not count them.
func received(nc *nats.Conn) uint64 {
	bytes, _ := dial.Received(nc)
	return bytes
}

// Traffic tells whether a connection is in the middle of a transfer.
type Traffic struct {
	nc     *nats.Conn
	before uint64
}

// Traffic starts to observe the connection.
func (c *Conn) Traffic() Traffic { return Traffic{c.Conn, received(c.Conn)} }

// Bulk reports whether more than small messages have arrived since the observation began.
func (t Traffic) Bulk() bool { return received(t.nc)-t.before >= bulkBytes }

// patience decides when to stop waiting for a message. It gives up after its limit, unless bytes are arriving, because
// they may be the message or be ahead of it.
//
// Bytes for other subscriptions must not hide a lost message, so the overtime starts with a ping. The server's answer
// follows everything that it has queued by then. It may also be holding the message back until that has drained, so a
// transfer that continues earns a further ping, up to pingsMax.
type patience struct {
	conn  *Conn
	limit time.Duration
	urge  func(context.Context) // if not nil, it accompanies the second ping, and asks the server for the message

	// The times count from the start of the wait.
	checked time.Duration // 0 before the first check
	active  time.Duration // of the last check that saw new bytes
	bytes   uint64

	ping    *ping                // the latest one
	cancels []context.CancelFunc // one for each ping
}

type ping struct {
	since    Traffic
	answered atomic.Bool
	noticed  bool // by an earlier check, so the messages before the answer have had time to reach their reader
}

// due returns the time of the next check. Most waits end before the first one, and cost nothing.
func (p *patience) due() time.Duration {
	switch {
	case p.checked == 0:
		return p.limit / 2
	case p.checked < p.limit:
		return min(p.checked+p.limit/10, p.limit)
	}
	return p.checked + min(p.limit/10, overtimePoll)
}

// check reports whether the wait continues, after it has lasted for the given time.
func (p *patience) check(waited time.Duration) bool {
	bytes := received(p.conn.Conn)
	if p.checked > 0 && bytes != p.bytes {
		p.active = waited
	}
	first := p.checked == 0
	p.checked, p.bytes = max(waited, 1), bytes
	switch {
	case waited < p.limit, first: // A late first check has nothing to compare with.
	case waited-p.active >= p.limit:
		return false
	case p.ping == nil:
		p.sendPing()
	case !p.ping.noticed:
		p.ping.noticed = p.ping.answered.Load()
	case p.ping.since.Bulk() && len(p.cancels) < pingsMax:
		p.sendPing()
	default:
		return false
	}
	return true
}

func (p *patience) sendPing() {
	ctx, cancel := context.WithTimeout(context.Background(), farOff)
	sent, nc := &ping{since: p.conn.Traffic()}, p.conn.Conn
	p.cancels = append(p.cancels, cancel)
	p.ping = sent
	if len(p.cancels) == 2 && p.urge != nil {
		go p.urge(ctx)
	}
	go func() {
		_ = nc.FlushWithContext(ctx) // After a disconnect, nothing more arrives either.
		sent.answered.Store(true)
	}()
}

// reset ends a wait, and prepares for the next.
func (p *patience) reset() {
	for _, cancel := range p.cancels {
		cancel()
	}
	*p = patience{conn: p.conn, limit: p.limit, urge: p.urge}
}

// Patient is context.WithTimeout for a wait for a message. On a connection that counts its bytes, the time does not run out
// while that message may be arriving; see patience.
func (c *Conn) Patient(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, counted := dial.Received(c.Conn); !counted || timeout <= 0 {
		return context.WithTimeout(ctx, timeout)
	}
	inner, cancel := context.WithCancelCause(ctx)
	began := time.Now()
	timer := time.AfterFunc(timeout/2, func() {
		p := patience{conn: c, limit: timeout}
		defer p.reset()
		for p.check(time.Since(began)) {
			select {
			case <-inner.Done():
				return
			case <-time.After(p.due() - time.Since(began)):
			}
		}
		cancel(context.DeadlineExceeded)
	})
	return &patientContext{inner, ctx}, func() {
		timer.Stop()
		cancel(nil)
	}
}

// patientContext ends like a context with a deadline, although it is canceled.
type patientContext struct {
	context.Context
	parent context.Context
}

func (c *patientContext) Err() error {
	err := c.Context.Err()
	if err != nil && context.Cause(c.Context) == context.DeadlineExceeded {
		return context.DeadlineExceeded
	}
	return err
}

// Value skips the embedded context, for the same reason as wait.Value.
func (c *patientContext) Value(key any) any { return c.parent.Value(key) }

// AfterFunc saves package context a goroutine for each derived context.
func (c *patientContext) AfterFunc(f func()) (stop func() bool) {
	return context.AfterFunc(c.Context, f)
}
