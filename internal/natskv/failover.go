package natskv

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/natskv/dial"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	pingTimeout = 500 * time.Millisecond

	// uploadGrace covers the end of an upload after the last check that saw it, and the replies that waited behind it.
	uploadGrace = 2 * time.Second

	// A connection may be reconnected reconnectBurst times in a row, and then once per reconnectInterval. The burst
	// exceeds the size of a cluster, because a load balancer may pick the same server several times.
	reconnectBurst    = 8
	reconnectInterval = time.Second
)

// Reconnect moves the connection to another server, unless the rate limit forbids it, and reports whether it did. All
// forced reconnects go through it, because a cluster without a quorum gives every client a reason to move all the time.
func (c *Conn) Reconnect() bool {
	return Shared[reconnectLimit](c.Conn).allow(time.Now()) && c.ForceReconnect() == nil
}

// reconnectLimit is a token bucket.
type reconnectLimit struct {
	mu   sync.Mutex
	full time.Time // when the whole burst is available again
}

func (l *reconnectLimit) allow(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	debt := max(0, l.full.Sub(now)) + reconnectInterval
	if debt > reconnectBurst*reconnectInterval {
		return false
	}
	l.full = now.Add(debt)
	return true
}

// Attempt returns a function to call with the error of a request that is about to be sent. If the error suggests that
// the server is paused or partitioned, the function reconnects a Movable connection, whose own pings may take minutes
// to notice. It reports whether the connection has moved.
//
// A timeout can also mean that the bucket's leader has failed, and a reconnect might then pick the failed server. So the
// connection stays with a server that answers a ping, unless the caller sets persistent because the errors recur.
func (a API) Attempt() (failover func(err error, persistent bool) bool) {
	at := a.conn.attempt(pingTimeout)
	return func(err error, persistent bool) bool { return at.failover(context.Background(), err, persistent) }
}

// attempt is the state of a connection before a request.
type attempt struct {
	conn        *Conn
	began       time.Time
	reconnects  uint64
	pingTimeout time.Duration
	traffic     Traffic
}

func (c *Conn) attempt(pingTimeout time.Duration) attempt {
	return attempt{c, time.Now(), c.Stats().Reconnects, pingTimeout, c.Traffic()}
}

func (a attempt) moved() bool { return a.conn.Stats().Reconnects != a.reconnects }

// failover implements API.Attempt. It does not blame a new server for the failure of the previous one, so that many
// users of one connection cause a single reconnect. It stays if ctx ends during the ping.
func (a attempt) failover(ctx context.Context, err error, persistent bool) (moved bool) {
	c := a.conn
	// A single address of a cluster may be that of a load balancer.
	if a.moved() || !c.Movable || !c.IsConnected() || len(c.Servers()) < 2 && c.ConnectedClusterName() == "" {
		return a.moved()
	}
	switch {
	case HasCode(err, CodeUnavailable):
	case Denied(err), !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrInterrupted):
		return false
	case a.serving(), a.behindUpload(ctx), !persistent && a.answersPing(ctx), persistent && a.behindTransfer(ctx):
		return false
	}
	return a.moved() || ctx.Err() == nil && c.IsConnected() && c.Reconnect()
}

// serving reports whether the server has just served another request. It is then only slow, and restarting every watch
// would add to the load.
func (a attempt) serving() bool {
	last := a.conn.committed.Load()
	return last != nil && last.After(a.began) && time.Since(*last) < 2*pingTimeout
}

// behindTransfer reports whether a ping waits behind a transfer. The link then explains even recurring failures, and the
// transfer would start over on another server.
func (a attempt) behindTransfer(ctx context.Context) bool {
	if !a.traffic.Bulk() {
		return false
	}
	began, meanwhile := time.Now(), a.conn.Traffic()
	return a.answersPing(ctx) && meanwhile.Bulk() && time.Since(began) > pingTimeout/2
}

// behindUpload reports whether requests wait behind the connection's own output, or have just done so. That output is
// moving, but takes longer than pingTimeout to arrive. On another server, it would be lost with an unknown outcome.
func (a attempt) behindUpload(ctx context.Context) bool {
	last := Shared[lastUpload](a.conn.Conn)
	if queued, before := dial.Output(a.conn.Conn); queued-before >= bulkBytes && loop.Sleep(ctx, pingTimeout) {
		if _, after := dial.Output(a.conn.Conn); before < after && after < queued {
			last.Store(new(time.Now()))
		}
	}
	at := last.Load()
	return at != nil && time.Since(*at) < uploadGrace
}

// lastUpload is when behindUpload last saw a connection's output move.
type lastUpload struct{ atomic.Pointer[time.Time] }

// answersPing also accepts any other bytes, because the answer cannot overtake a large message.
func (a attempt) answersPing(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, a.pingTimeout)
	defer cancel()
	before, _ := dial.Received(a.conn.Conn)
	err := a.conn.FlushWithContext(ctx)
	after, _ := dial.Received(a.conn.Conn)
	return err == nil || after > before
}
