package server

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/sys/preauth"
	"github.com/cleatkv/cleat/internal/sys/rawio"
	"github.com/cleatkv/cleat/internal/wire"
)

// conn is one client connection.
type conn struct {
	srv      *Server
	id       uint64
	kind     string // A connection type of auth.
	listener auth.Listener
	relayed  bool // The socket is a pipe, and another listener has done any TLS handshake.
	remote   netip.AddrPort
	sock     *socket
	client   *broker.Client
	start    time.Time
	nonce    string
	ticket   *preauth.Ticket // Counts the connection until it authenticates. It may be nil.

	// Of the reader goroutine alone.
	in      input
	upload  upload
	session *auth.Session
	batch   broker.Batch
	connect wire.ConnectOptions
	opts    *Options // As of the present turn of the loop.
	authed  bool     // Bound to an account: operations are welcome.
	told    bool     // Who watches connections knows of this one.
	owes    bool     // The client has asked for something in the present turn.
	msgsIn  int64    // Of the present turn.
	bytesIn int64

	stats      stats
	timers     timers
	refusals   refusals
	inTurn     atomic.Bool  // The reader is not reading, as under backpressure, so it would not see a PONG.
	uploading  atomic.Bool  // from the start of an upload until it is processed
	pingLimit  atomic.Int64 // see LimitPingInterval
	ownPayload atomic.Int64 // The user's bound on the payload; 0: none.

	watchRequests watchRequests // empty unless relayed

	mu struct {
		sync.Mutex
		identity  auth.Identity
		session   *auth.Session // for other goroutines than the reader
		traits    broker.Traits // from CONNECT
		connected bool          // CONNECT was accepted.
		async     bool          // The first PONG was sent and the client understands INFO at any time.
		tls       *tlsInfo
		reason    Reason
		stop      time.Time // Set once closing.
	}

	// ending is set once nothing more is read.
	ending atomic.Bool

	// evicted is set once the session is no longer valid.
	evicted atomic.Bool

	// leaving is set while the client goes to another server.
	leaving atomic.Pointer[lateMessages]

	drained  chan struct{} // Closed by release.
	released sync.Once
}

// stats are counters that monitoring reads while the reader goroutine raises them.
type stats struct {
	msgs, bytes atomic.Int64
	last        atomic.Int64 // When something was read last, in nanoseconds from the start of the connection.
	stalls      atomic.Int64
}

// newConn registers a connection; serve runs it.
func (s *Server) newConn(nc net.Conn, kind string) *conn {
	opts := s.options()
	c := &conn{srv: s, id: s.lastID.Add(1), kind: kind, sock: newSocket(nc), start: time.Now(),
		ticket: preauth.TicketOf(nc), drained: make(chan struct{})}
	if ap, err := netip.ParseAddrPort(nc.RemoteAddr().String()); err == nil {
		c.remote = netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
	}
	c.client = s.broker.NewClient(c.id, c, opts.PendingMax)
	c.opts, c.batch.MayBlock = opts, true
	c.connect = wire.DefaultConnect()
	return c
}

// serve runs the connection until it ends. It is the reader goroutine.
func (c *conn) serve() {
	defer c.cleanup()
	if c.srv.full() {
		c.client.Send(nil, string(wire.AppendInfoLine(nil, c.info(false)))) // Clients expect INFO first.
		c.fail(errConnections, MaxConnectionsExceeded)
		return
	}
	if !c.greet() {
		return
	}
	want, ok := 1, true
	if c.in.n > 0 { // Greeting may have read something.
		want, _, ok = c.turn()
	}
	var err error
	for err == nil && !c.ending.Load() {
		switch {
		case c.upload.size > 0:
			err = c.receiveUpload()
			if err == nil {
				want, _, ok = c.turn()
			}
		case ok:
			ok, err = false, c.sock.listen(&c.in, want, c.turn)
		default:
			return
		}
	}
	if err != nil {
		c.readFailed(err)
	}
}

// turn runs what was read. See socket.listen. It also ends listen if an upload begins.
func (c *conn) turn() (want int, owed, ok bool) {
	c.inTurn.Store(true)
	defer c.inTurn.Store(false)
	c.opts, c.owes = c.srv.options(), false
	want, ok = c.parse()
	c.endUpload()
	c.batch.Flush()
	c.account()
	if !ok {
		return 0, false, false
	}
	c.stall()
	return want, c.owes, !c.ending.Load() && c.upload.size == 0
}

// parse runs the complete operations of the input and returns how many bytes the next one needs.
func (c *conn) parse() (want int, ok bool) {
	defer panics.ContainAnd(c.opts.Logger, "client connection", func() { c.fail(errInternal, InternalError) })
	limits := wire.Limits{ControlLine: c.opts.ControlLineMax, Payload: c.PayloadMax()}
	trace := c.opts.Logger.Enabled(context.Background(), LevelTrace)
	done := 0
	var op wire.Op
	for done < c.in.n {
		if c.evicted.Load() {
			return 0, false // Buffered operations must not outlive the session.
		}
		if !c.authed && c.in.buf[done]|0x20 != 'c' {
			c.fail(errAuthorization, AuthenticationViolation)
			return 0, false
		}
		n, need, err := limits.Next(c.in.buf[done:c.in.n], &op)
		if err != nil {
			if len(op.Header) > 0 {
				c.tooLarge(&op)
			}
			c.rejected(err)
			return 0, false
		}
		if n == 0 {
			c.noteUpload(&op, need, c.in.n-done)
			c.in.consumed(done)
			return need, true
		}
		if trace {
			logOp(c.opts.Logger, c.String(), &op)
		}
		if !c.run(&op) {
			return 0, false
		}
		done += n
		if len(op.Reply) > 0 && c.client.Backlogged() {
			if done == c.in.n { // An upload must not keep its memory meanwhile.
				c.in.consumed(done)
				c.endUpload()
				done = 0
			}
			c.awaitReading()
		}
	}
	c.in.consumed(done)
	return 1, true
}

// account publishes the stats of this turn of the loop.
func (c *conn) account() {
	c.stats.last.Store(int64(time.Since(c.start)))
	if c.msgsIn > 0 {
		c.stats.msgs.Add(c.msgsIn)
		c.stats.bytes.Add(c.bytesIn)
		c.msgsIn, c.bytesIn = 0, 0
	}
}

const stallPause = 2 * time.Millisecond

// stall delays the next read while the client's messages queue up in a stream, or at a subscriber that would otherwise be
// disconnected although it may be slow only for a moment.
func (c *conn) stall() {
	if c.batch.Throttle() {
		c.stats.stalls.Add(1)
	}
	if c.batch.Backlog() > c.opts.PendingMax/4*3 {
		c.stats.stalls.Add(1)
		time.Sleep(stallPause)
	}
}

// awaitReading waits while the client has not read the replies to its earlier requests, and the server lacks the memory
// for more. A client that reads nothing is closed by the write deadline.
func (c *conn) awaitReading() {
	c.batch.Flush()
	c.stats.stalls.Add(1)
	for began := time.Now(); c.client.Backlogged() && !c.ending.Load(); {
		select {
		case <-time.After(broker.ClaimPoll(time.Since(began))):
		case <-c.drained:
			return
		}
	}
}

// pingDue pings a client that was silent, and gives up on one that does not answer.
func (c *conn) pingDue() {
	if c.ending.Load() {
		return
	}
	interval := c.pingInterval()
	quiet := !c.inTurn.Load() && time.Since(c.start)-time.Duration(c.stats.last.Load()) >= interval
	switch ping, stale := c.timers.next(interval, c.srv.options().PingMax, quiet); {
	case stale:
		c.srv.stale.Add(1)
		c.fail(errStale, StaleConnection)
	case ping:
		c.client.Send(nil, wire.Ping)
		c.client.Flush()
	}
}

// rejected answers what could not be parsed.
func (c *conn) rejected(err error) {
	switch {
	case errors.Is(err, wire.ErrArguments):
		c.fail(nil, ParseError)
	case errors.Is(err, wire.ErrControlLine):
		c.fail(err, MaxControlLineExceeded)
	case errors.Is(err, wire.ErrPayload):
		c.fail(err, MaxPayloadExceeded)
	default:
		c.fail(err, ParseError)
	}
}

// fail ends the connection, with an error line unless err is nil.
func (c *conn) fail(err error, reason Reason) {
	if err != nil && !c.ending.Load() {
		c.client.SendErr(nil, err.Error())
		if reason.limits() {
			c.srv.log().Warn("Disconnected a client", append(c.who(), "error", err)...)
		}
	}
	c.end(reason)
}

// end lets the output be written and closes then. It may be called from any goroutine.
func (c *conn) end(reason Reason) {
	c.note(reason)
	if c.srv.hasPeers() {
		c.client.FinishMoving()
	} else {
		c.client.Finish()
	}
}

// readFailed ends the connection after a read that failed.
func (c *conn) readFailed(err error) {
	if c.ending.Load() {
		return // Flushed or Abort woke the reader.
	}
	reason := ReadError
	switch {
	case c.leaving.Load() != nil:
		late := c.leaving.Load()
		reason, late.idle = late.reason, errors.Is(err, os.ErrDeadlineExceeded)
	case errors.Is(err, io.EOF):
		reason = ClientClosed
	}
	c.note(reason)
	c.client.Kill()
	c.release()
}

// note records why the connection ends; the first reason stands.
func (c *conn) note(reason Reason) {
	c.ending.Store(true)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.stop.IsZero() {
		c.mu.reason, c.mu.stop = reason, time.Now()
	}
}

// Offer implements broker.Conn.
func (c *conn) Offer(p []byte) (int, bool, error) { return c.sock.offer(p) }

// Acknowledged implements broker.Conn.
func (c *conn) Acknowledged() uint64 { return rawio.Acknowledged(c.sock.nc) }

// Unsent implements broker.PacedConn.
func (c *conn) Unsent() int {
	if c.kind == auth.WebSocket {
		return rawio.Unsent(c.ticket.Socket())
	}
	return rawio.Unsent(c.sock.nc)
}

// SendRoom returns how many bytes the client's socket would take now. That of an HTTP request is the HTTP connection's.
func (c *conn) SendRoom() int { return rawio.SendRoom(c.ticket.Socket()) }

// WriteDeadline implements broker.PacedConn.
func (c *conn) WriteDeadline() time.Duration { return c.srv.options().WriteDeadline }

// StartWriter implements broker.Conn. The goroutine ends when the output is empty or the socket
// fails, which the write deadline bounds. The broker starts none for a connection that is dead, so
// the reader goroutine is still counted by the server when this one is added.
func (c *conn) StartWriter() {
	c.srv.running.Go(func() {
		c.client.Drain(func(p []byte) error {
			return c.sock.writeAll(p, c.WriteDeadline())
		})
	})
}

// Abort implements broker.Conn.
func (c *conn) Abort(slow bool, err error) {
	reason := WriteError
	if ne, ok := errors.AsType[net.Error](err); slow || ok && ne.Timeout() {
		reason = SlowConsumer
		c.srv.slow.Add(1)
	}
	c.note(reason)
	c.sock.hangUp()
	c.release()
}

// Flushed implements broker.Conn: the last word was written. The peer sees the end of the stream,
// and the reader goroutine wakes up to close.
func (c *conn) Flushed() {
	if late := c.leaving.Load(); late == nil {
		c.sock.finish()
		c.sock.nc.SetReadDeadline(time.Now())
	} else {
		late.finish.Do(func() { // Every later flush comes here too, and must not extend the deadline.
			time.AfterFunc(leavePause, c.sock.finish)
			c.readRemainder()
		})
	}
	c.release()
}

// release lets cleanup go on. Finish leads to Flushed or Abort, so the wait always ends.
func (c *conn) release() { c.released.Do(func() { close(c.drained) }) }

// cleanup takes the connection out of the world, at the end of the reader goroutine.
func (c *conn) cleanup() {
	c.timers.stop()
	c.session.Close()
	if late := c.leaving.Load(); late != nil {
		c.sock.nc.Close()
		c.moved(late)
	}
	c.client.Close()
	<-c.drained
	c.linger()
	c.sock.nc.Close()
	c.in.release()
	if !c.relayed { // The HTTP connection outlives a failed login.
		c.ticket.Release()
	}
	c.tell(false)
	c.srv.forget(c)
}

const (
	lingerTime  = 250 * time.Millisecond
	lingerBytes = 4 << 20
)

// linger reads on for a moment after an error was sent. The system would discard the last words to
// the peer if a socket with unread input were closed.
func (c *conn) linger() {
	c.mu.Lock()
	reason := c.mu.reason
	c.mu.Unlock()
	if !reason.told() || c.sock.nc.SetReadDeadline(time.Now().Add(lingerTime)) != nil {
		return
	}
	_, _ = io.CopyN(io.Discard, c.sock.nc, lingerBytes)
}
