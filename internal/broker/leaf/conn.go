package leaf

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

// conn is one leaf connection, of either end.
type conn struct {
	svc    *Service
	id     uint64
	link   *link // what it was opened for; nil if the other end has connected
	raw    net.Conn
	sock   net.Conn // the same, or TLS above it
	client *broker.Client
	start  time.Time
	nonce  string

	// Of the goroutine that reads.
	buf  []byte
	have int
	out  broker.Batch

	// Set when the connection joins an account; they do not change.
	beyond    *broker.Beyond
	name      string // of the server at the other end
	domain    string
	peer      string // account at the other end
	send, get filter
	headers   bool
	isolated  bool
	shared    string
	loop      string // see Service.loopSubject
	cancel    func() // ends the following of interest here

	told  book
	wants wants

	inMsgs, inBytes atomic.Int64
	alive           atomic.Bool // Something was read since the last PING.
	late            atomic.Int64

	mu struct {
		sync.Mutex
		identity auth.Identity
		joined   bool
		reason   string // why it ends; the first one stands
		pinged   time.Time
		pings    int // without an answer
		rtt      time.Duration
		timer    *time.Timer
		version  string
	}
}

func (s *Service) newConn(nc net.Conn, l *link) *conn {
	o := s.options()
	c := &conn{svc: s, id: o.NextID(), link: l, raw: nc, sock: nc, start: time.Now()}
	c.client = o.Broker.NewLeafClient(c.id, c, o.PendingMax)
	return c
}

func (c *conn) String() string { return fmt.Sprintf("%s - lid:%d", c.sock.RemoteAddr(), c.id) }

// read returns the next operation.
func (c *conn) read(op *wire.LeafOp, used int) (n int, err error) {
	c.have = copy(c.buf, c.buf[used:c.have])
	for {
		n, need, err := wire.NextLeaf(c.buf[:c.have], c.svc.options().PayloadMax, op)
		if n > 0 || err != nil {
			return n, err
		}
		if err := c.fill(need); err != nil {
			return 0, err
		}
	}
}

const (
	bufferMin = 32 << 10
	bufferMax = 256 << 10 // What an idle connection holds on to.
)

// fill reads something more. The buffer grows as it fills, not by what is announced.
func (c *conn) fill(need int) error {
	if c.have == len(c.buf) {
		bigger := make([]byte, max(bufferMin, min(need, 4*len(c.buf)), len(c.buf)+1))
		copy(bigger, c.buf[:c.have])
		c.buf = bigger
	}
	n, err := c.sock.Read(c.buf[c.have:])
	c.have += n
	if n > 0 {
		c.alive.Store(true)
		return nil
	}
	return err
}

// run reads operations until the connection ends. It has joined an account.
func (c *conn) run() error {
	var op wire.LeafOp
	for {
		done := 0
		for {
			n, need, err := wire.NextLeaf(c.buf[done:c.have], c.svc.options().PayloadMax, &op)
			if err != nil {
				c.client.SendErr(nil, err.Error())
				return err
			}
			if n == 0 {
				c.out.Flush()
				c.have = copy(c.buf, c.buf[done:c.have])
				if c.have == 0 && len(c.buf) > bufferMax {
					c.buf = make([]byte, bufferMin)
				}
				if err := c.fill(need); err != nil {
					return err
				}
				done = 0
				continue
			}
			if err := c.do(&op); err != nil {
				return err
			}
			done += n
		}
	}
}

// do does one operation.
func (c *conn) do(op *wire.LeafOp) error {
	switch op.Kind {
	case wire.LeafMsg:
		c.message(op)
	case wire.LeafSub:
		return c.subscribe(op)
	case wire.LeafUnsub:
		c.wants.drop(string(op.Subject), string(op.Queue))
	case wire.LeafPing:
		c.client.Send(&c.out, wire.Pong)
	case wire.LeafPong:
		c.ponged()
	case wire.LeafInfo:
		c.informed(op.Data)
	case wire.LeafErr:
		return c.refused(string(op.Data))
	}
	return nil
}

// subscribe notes that the other end wants messages.
func (c *conn) subscribe(op *wire.LeafOp) error {
	subj, queue := string(op.Subject), string(op.Queue)
	if subj == c.loop {
		return c.looped()
	}
	if !c.fixed().concerns(subj) || !exempt(subj) && !c.send.concerns(subj) {
		c.svc.log().Debug("Leafnode is not permitted to subscribe to "+subj, "leafnode", c.String())
		return nil
	}
	c.wants.add(subj, queue, func() *broker.Sub { return c.client.Account().SubscribeLeaf(subj, queue, c, c.beyond) })
	return nil
}

// message takes a message from the other end.
func (c *conn) message(op *wire.LeafOp) {
	c.inMsgs.Add(1)
	c.inBytes.Add(int64(len(op.Header) + len(op.Data)))
	m := broker.Arrival{To: string(op.Subject), Header: op.Header, Data: op.Data}
	if !c.fixed().passes(m.To) || !exempt(m.To) && !c.get.passes(m.To) && !c.client.MayAnswer(m.To) {
		c.svc.log().Debug("Leafnode is not permitted to publish to "+m.To, "leafnode", c.String())
		return
	}
	m.Reply, m.Subject = wire.SplitDelivered(string(op.Reply))
	m.Subject = cmp.Or(m.Subject, m.To)
	for _, q := range op.Queues {
		m.Queues = append(m.Queues, string(q))
	}
	if missed := c.client.Arrive(&c.out, c, c.beyond, c.shared, &m); missed != "" && m.Reply != "" {
		c.later(missed, m)
	}
}

// later has a request that nobody took arrive again when somebody is there. The one who asks may know of a consumer from another server of
// this cluster, and its news has not come here yet.
func (c *conn) later(to string, m broker.Arrival) {
	if c.late.Add(1) > lateMax {
		c.late.Add(-1)
		return
	}
	m.Header, m.Data = bytes.Clone(m.Header), bytes.Clone(m.Data)
	c.svc.running.Go(func() {
		defer c.late.Add(-1)
		ctx, done := context.WithTimeout(c.svc.ctx, interestWait)
		defer done()
		there := func(has bool) {
			if has {
				done()
			}
		}
		a := c.client.Account()
		defer a.WatchInterest(to, "", there)()
		there(a.Interest(to, ""))
		if <-ctx.Done(); a.Interest(to, "") {
			var out broker.Batch
			c.client.Arrive(&out, c, c.beyond, c.shared, &m)
			out.Flush()
		}
	})
}

const (
	interestWait = 2 * time.Second // for news of interest from other servers of the cluster
	lateMax      = 256             // requests that wait so
)

// fixed is what no configuration changes. See ownSubjects.
func (c *conn) fixed() *filter {
	if c.client.Account() == c.svc.options().Broker.System() {
		return &systemSubjects
	}
	return &ownSubjects
}

// Passes implements broker.Gate.
func (c *conn) Passes(_ *broker.Account, subj string) bool {
	return c.fixed().passes(subj) && (exempt(subj) || c.send.passes(subj))
}

// Forward implements broker.Remote: the message goes to the other end.
func (c *conn) Forward(a *broker.Account, to string, m *broker.Msg, _ bool, queues []string) {
	subj, _ := broker.SplitAddress(to)
	reply := a.HiddenReply(m.Reply)
	if m.Subject != subj {
		reply = wire.JoinDelivered(reply, m.Subject)
	}
	hdr := m.Header
	if !c.headers {
		hdr = nil
	}
	c.client.SendLeaf(m.Out, subj, reply, queues, hdr, m.Data)
}

// Offer, StartWriter, Abort and Flushed are what the broker's output asks of a connection.

// Offer implements broker.Conn: a writer does it all.
func (c *conn) Offer([]byte) (int, bool, error) { return 0, false, nil }

// StartWriter implements broker.Conn. The reader goroutine is still counted when this one is added.
func (c *conn) StartWriter() {
	c.svc.running.Go(func() { c.client.Drain(c.write) })
}

func (c *conn) write(p []byte) error {
	if len(p) == 0 {
		return nil
	}
	if err := c.sock.SetWriteDeadline(time.Now().Add(c.svc.options().WriteDeadline)); err != nil {
		return err
	}
	_, err := c.sock.Write(p)
	return err
}

// Abort implements broker.Conn.
func (c *conn) Abort(slow bool, err error) {
	reason := "Write Error"
	if slow || errors.Is(err, os.ErrDeadlineExceeded) {
		reason = "Slow Consumer"
	}
	c.note(reason)
	c.raw.Close()
}

// Flushed implements broker.Conn: the last word was written. Closing now could take it back, so the other end is left to
// close, for a while.
func (c *conn) Flushed() {
	if half, ok := c.raw.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
	}
	_ = c.raw.SetReadDeadline(time.Now().Add(lingerTime))
}

const lingerTime = 250 * time.Millisecond

func (c *conn) isJoined() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.joined
}

// note records why the connection ends; the first reason stands.
func (c *conn) note(reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.reason = cmp.Or(c.mu.reason, reason)
}

// end lets the output be written and closes then. It may be called from any goroutine.
func (c *conn) end(reason string) {
	c.note(reason)
	c.client.Finish()
}

// fail ends the connection with a word to the other end.
func (c *conn) fail(text, reason string) error {
	c.client.SendErr(nil, text)
	c.end(reason)
	return errors.New(text)
}

// leave takes the connection out of the world, at the end of the reader goroutine.
func (c *conn) leave(err error) {
	reason := "Read Error"
	if errors.Is(err, io.EOF) {
		reason = "Client Closed"
	}
	c.note(reason)
	c.mu.Lock()
	if c.mu.timer != nil {
		c.mu.timer.Stop()
	}
	joined := c.mu.joined
	reason = c.mu.reason
	c.mu.Unlock()
	if c.cancel != nil {
		c.cancel()
	}
	c.wants.close()
	c.client.Close()
	c.client.Finish() // Flushed or Abort follows, if there was none yet.
	_, _ = io.Copy(io.Discard, c.raw)
	c.raw.Close()
	c.svc.forget(c)
	if joined {
		c.svc.log().Info("Leafnode connection closed: "+reason, "leafnode", c.String(), "remote", c.name)
	}
}

// ping asks the other end for a sign of life, and ends the connection if there was none.
func (c *conn) ping() {
	if !c.pinging() {
		return
	}
	c.client.Send(nil, wire.Ping)
	c.client.Flush()
}

func (c *conn) pinging() bool {
	interval, most := c.pings()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.reason != "" {
		return false
	}
	if c.alive.Swap(false) {
		c.mu.pings = 0
	}
	if c.mu.pings++; c.mu.pings > most {
		c.mu.reason = "Stale Connection"
		c.raw.Close()
		return false
	}
	c.mu.pinged = time.Now()
	c.mu.timer = time.AfterFunc(interval, c.ping)
	return true
}

// pings is how often the other end is asked, and how often in vain. The end that would have to connect again finds out soon
// that the way is gone: when it is back, nobody wants to wait for the system to notice.
func (c *conn) pings() (interval time.Duration, most int) {
	o := c.svc.options()
	if c.link == nil {
		return o.PingInterval, o.PingMax
	}
	return min(o.PingInterval, linkPing), linkPingMax
}

const (
	linkPing    = 5 * time.Second
	linkPingMax = 3
)

func (c *conn) ponged() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.pings > 0 {
		c.mu.rtt = max(time.Since(c.mu.pinged), 1)
	}
	c.mu.pings = 0
}

// secure puts TLS above the socket.
func (c *conn) secure(t *TLS, as func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) error {
	nc := c.sock
	if c.have > 0 {
		nc = &replay{Conn: nc, first: append([]byte(nil), c.buf[:c.have]...)}
		c.have = 0
	}
	secure := as(nc, config)
	timeout := tlsTimeoutDefault
	if t != nil && t.Timeout > 0 {
		timeout = t.Timeout
	}
	if err := nc.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if err := secure.Handshake(); err != nil {
		return fmt.Errorf("TLS handshake: %w", err)
	}
	c.sock = secure
	return nc.SetDeadline(time.Time{})
}

// replay is a connection from which some bytes were read too early.
type replay struct {
	net.Conn
	first []byte
}

func (r *replay) Read(p []byte) (int, error) {
	if len(r.first) > 0 {
		n := copy(p, r.first)
		r.first = r.first[n:]
		return n, nil
	}
	return r.Conn.Read(p)
}
