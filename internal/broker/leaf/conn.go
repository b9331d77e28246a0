package leaf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/sys/preauth"
	"github.com/cleatkv/cleat/internal/wire"
)

// Error texts of the protocol. Other servers match on them.
const (
	errSameCluster = "remote leafnode has same cluster name"
	errLoop        = "Loop detected"
	errViolation   = "Authorization Violation"
	errDuplicate   = "Duplicate Remote LeafNode Connection"
	errWrongPort   = "attempted to connect to leaf node port"
)

// errOldRelease refuses a cleat server that claims to check its users' requests, but passes increments on unchecked.
const errOldRelease = "a server of this leaf connection runs a cleat release before 0.9; upgrade it to 0.11 or later"

// conn is one leaf connection, inbound or outbound.
type conn struct {
	svc    *Service
	id     uint64
	dialer *dialer // nil for an inbound connection
	raw    net.Conn
	sock   net.Conn // raw, or TLS on top of it
	client *broker.Client
	ticket *preauth.Ticket // nil for an outbound connection

	// ctx is canceled when the connection starts to close. No message is routed after that.
	ctx    context.Context
	cancel context.CancelFunc

	// Owned by the reader goroutine.
	buf          []byte
	buffered     int
	out          broker.Batch
	session      *auth.Session
	stopAnnounce func()
	subsRefused  bool // the subscription limit has been reported

	// Set during the handshake and constant once established is true.
	nonce          string
	beyond         *broker.Beyond
	remoteName     string
	remoteDomain   string
	remoteAccount  string
	peerKey        string // see auth.Request.PeerKey
	perms          permissions
	headers        bool
	traces         bool // the remote supports message tracing
	reportsContent bool // see contentQueues
	remoteIsCleat  bool // the remote authorizes the keys in its users' $JS.API.CLEAT requests
	remoteHasSlack bool // see headerSlack
	remotePayload  int  // the remote's max_payload; 0 if it is unknown, as on an inbound connection
	opened         time.Time
	isolated       bool
	loopSubject    string
	entry          *entryElection // nil unless this server belongs to a cluster and the remote is its hub

	established atomic.Bool
	identity    atomic.Pointer[auth.Identity]
	writing     atomic.Bool

	announced  announcedInterest
	remoteSubs remoteSubs
	deferred   deferredQueue
	pinger     pinger

	inMsgs, inBytes atomic.Int64

	mu struct {
		sync.Mutex
		closeReason string
	}
}

func (s *Service) newConn(nc net.Conn, d *dialer) *conn {
	o := s.options()
	c := &conn{svc: s, id: o.NextID(), dialer: d, raw: nc, sock: nc, opened: time.Now()}
	c.ctx, c.cancel = context.WithCancel(s.ctx)
	c.client = o.Broker.NewLeafClient(c.id, output{c}, o.PendingMax)
	c.pinger.conn = c
	c.perms.sendKeys, c.perms.receiveKeys = o.NewKeyGuard(nil, nil), o.NewKeyGuard(nil, nil) // The handshake restricts them.
	return c
}

func (c *conn) String() string { return fmt.Sprintf("%s - lid:%d", c.raw.RemoteAddr(), c.id) }

// Client returns the broker's side of the connection, which has its output.
func (c *conn) Client() *broker.Client { return c.client }

func (c *conn) inbound() bool { return c.dialer == nil }

func (c *conn) closing() bool { return c.ctx.Err() != nil }

// log returns a logger with the fields of an established connection.
func (c *conn) log() *slog.Logger {
	return c.svc.log().With("leafnode", c.String(), "remote", c.remoteName, "account", c.client.Account().Name())
}

// establish binds the connection to its account.
func (c *conn) establish() {
	o, id := c.svc.options(), c.identity.Load()
	a := c.svc.account(id.Account)
	c.client.Bind(a, broker.Identity{User: id.User, Claimed: id.Claimed, Permissions: id.Permissions, Former: id.Former}, broker.Traits{Name: c.remoteName, Headers: c.headers})
	a.HideReplies()
	c.perms.setLocalSubjects(a == o.Broker.System(), o.APISharing[a.Name()])
	if c.beyond.Hub && c.remoteDomain != "" {
		a.SetDefaultDomain(c.remoteDomain, o.APISharing[a.Name()] == APIForward)
	}
	c.loopSubject = c.svc.loopSubject(a.Name())
	if c.beyond.Hub && o.Cluster != "" {
		c.entry = newEntryElection(c)
	}
	c.established.Store(true)
}

// start announces the local interest and starts the connection's background work.
func (c *conn) start(remoteHasJetStream bool) {
	o := c.svc.options()
	if c.entry != nil {
		c.entry.start()
	}
	c.startAnnouncing()
	c.pinger.start()
	c.report("")
	c.log().Info("Leafnode connection created", "domain", o.Domain, "remote_domain", c.remoteDomain)
	if o.JetStream && remoteHasJetStream && o.Domain == c.remoteDomain && o.APISharing[c.client.Account().Name()] == APIPrivate {
		c.log().Warn("Both ends of a leafnode connection have the same JetStream domain, so they are separate stores "+
			"that cannot reach each other; give each its own jetstream.domain", "domain", o.Domain)
	}
}

// Authorize implements auth.Conn. The remote learns its permissions only during the handshake, so it must reconnect
// when they change.
func (c *conn) Authorize(id auth.Identity) {
	old := c.identity.Swap(&id)
	switch limit := id.Limits.Subscriptions; {
	case old == nil:
	case !reflect.DeepEqual(old.Permissions.Rules(), id.Permissions.Rules()):
		c.close("Permissions Changed")
	case limit != 0 && c.remoteSubs.len() > max(limit, 0):
		c.close("Maximum Subscriptions Exceeded")
	}
}

// Evict implements auth.Conn.
func (c *conn) Evict(reason error) { c.fail(reason.Error(), reason.Error()) }

// PayloadMax returns the server's payload limit, or the limit of the connection's user if that is lower.
func (c *conn) PayloadMax() int {
	limit := c.svc.options().PayloadMax
	if id := c.identity.Load(); id != nil && id.Limits.Payload != 0 {
		return min(limit, max(id.Limits.Payload, 0))
	}
	return limit
}

const (
	bufferMin          = 32 << 10
	idleBufferMax      = 256 << 10
	handshakeBufferMin = 2 << 10 // keeps connections cheap until they have authenticated
)

// readOp reads the next protocol operation during the handshake. The operation occupies the first n bytes of the read
// buffer, which the caller must discard afterwards.
func (c *conn) readOp(op *wire.LeafOp) (n int, err error) {
	for {
		n, need, err := wire.NextLeaf(c.buf[:c.buffered], c.PayloadMax(), op)
		if n > 0 || err != nil {
			return n, err
		}
		if err := c.fill(need); err != nil {
			return 0, err
		}
	}
}

// discard removes the first n bytes from the buffer.
func (c *conn) discard(n int) { c.buffered = copy(c.buf, c.buf[n:c.buffered]) }

// fill reads at least one byte. The buffer grows only as data arrives, so a peer cannot make the server allocate memory
// just by declaring a large message size.
func (c *conn) fill(need int) error {
	least := bufferMin
	if !c.established.Load() {
		least = handshakeBufferMin
	}
	if c.buffered == len(c.buf) || len(c.buf) < least {
		size := min(need, 4*len(c.buf))
		if need <= len(c.buf)+1 {
			size = 2 * len(c.buf) // The length of an unfinished line is unknown, and growing by bytes is quadratic.
		}
		bigger := make([]byte, max(least, size))
		copy(bigger, c.buf[:c.buffered])
		c.buf = bigger
	}
	n, err := c.read(c.buf[c.buffered:])
	c.buffered += n
	return err
}

// read fails only if it returns no data.
func (c *conn) read(p []byte) (int, error) {
	n, err := c.sock.Read(p)
	if n == 0 {
		return 0, err
	}
	c.pinger.active.Store(true)
	if c.writing.Load() && !c.closing() {
		// Extend the write deadline. The remote has just sent data, so a blocked write means a slow link, not a dead
		// peer. PendingMax still bounds the backlog.
		_ = c.raw.SetWriteDeadline(time.Now().Add(c.svc.options().WriteDeadline))
	}
	return n, nil
}

var errPanicked = errors.New("internal error; see the log entry before this one")

// readLoop handles operations until the established connection fails.
func (c *conn) readLoop() (err error) {
	defer panics.ContainAnd(c.svc.log(), "leafnode connection", func() { err = errPanicked })
	var op wire.LeafOp
	for done := 0; ; {
		n, need, err := c.nextOp(c.buf[done:c.buffered], &op)
		if err != nil {
			c.fail(err.Error(), err.Error())
			return err
		}
		if n > 0 {
			if err := c.handle(&op); err != nil {
				return err
			}
			done += n
			continue
		}
		c.out.Flush()
		if c.isUpload(need, c.buffered-done) {
			if err := c.handleUpload(&op, c.buf[done:c.buffered], need); err != nil {
				return err
			}
			c.buffered, done = 0, 0
			continue
		}
		c.discard(done)
		done = 0
		if c.buffered > 0 {
			c.pinger.keepAlive()
		} else if len(c.buf) > idleBufferMax {
			c.buf = make([]byte, bufferMin)
		}
		if err := c.fill(need); err != nil {
			return err
		}
	}
}

func (c *conn) handle(op *wire.LeafOp) error {
	if c.closing() && op.Kind != wire.LeafErr {
		return nil // Buffered input must not outlive the session or overtake a newer connection.
	}
	switch op.Kind {
	case wire.LeafMsg:
		c.receive(op)
	case wire.LeafSub:
		return c.subscribe(string(op.Subject), string(op.Queue))
	case wire.LeafUnsub:
		c.remoteSubs.remove(interestKey{string(op.Subject), string(op.Queue)})
	case wire.LeafPing:
		c.client.Send(&c.out, wire.Pong)
	case wire.LeafPong:
		c.pinger.pong()
	case wire.LeafInfo:
		if !c.inbound() {
			c.dialer.updateInfo(op.Data)
		}
	case wire.LeafErr:
		if text := string(op.Data); !strings.Contains(text, broker.ErrTooManySubs.Error()) {
			return c.remoteError(text)
		}
		c.log().Warn("Leafnode connection reached the remote server's subscription limit; new local subscriptions will not receive remote messages")
	}
	return nil
}

// remoteError records a fatal error that the remote sent.
func (c *conn) remoteError(text string) error {
	text = strings.Trim(text, "'")
	if !c.inbound() {
		c.dialer.backOff(retryDelayFor(text))
	}
	err := fmt.Errorf("remote error: %s", text)
	c.setCloseReason(err.Error())
	return err
}

// sendNow sends a protocol line without waiting for a batch.
func (c *conn) sendNow(line string) {
	c.client.Send(nil, line)
	c.client.Flush()
}

// setCloseReason marks the connection as closing and returns the first reason that was given.
func (c *conn) setCloseReason(reason string) string {
	c.cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.closeReason = cmp.Or(c.mu.closeReason, reason)
	return c.mu.closeReason
}

// close flushes the output and then closes the connection. Any goroutine may call it.
func (c *conn) close(reason string) {
	c.setCloseReason(reason)
	c.client.Finish()
}

// fail sends an error line and closes the connection.
func (c *conn) fail(text, reason string) {
	c.client.SendErr(nil, text)
	c.close(reason)
}

// cleanup releases the connection's resources. The reader goroutine calls it last.
func (c *conn) cleanup(err error) {
	reason := "Read Error"
	if errors.Is(err, io.EOF) {
		reason = "Client Closed"
	}
	reason = c.setCloseReason(reason)
	c.out.Flush()
	c.session.Close()
	c.pinger.stop()
	if c.stopAnnounce != nil {
		c.stopAnnounce()
	}
	c.remoteSubs.removeAll()
	c.client.Close()
	c.client.Finish() // This calls Flushed or Abort later, either of which ends the copy below.
	_, _ = io.Copy(io.Discard, c.raw)
	c.raw.Close()
	c.svc.remove(c, reason)
	if c.established.Load() {
		c.log().Info("Leafnode connection closed", "reason", reason)
		c.report(reason)
	}
}
