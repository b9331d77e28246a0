package server

import (
	"bytes"
	"math/rand/v2"
	"unsafe"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/wire"
)

// run does one operation and reports whether the connection goes on.
func (c *conn) run(op *wire.Op) bool {
	switch op.Kind {
	case wire.Pub, wire.HPub:
		return c.publish(op)
	case wire.Sub:
		return c.subscribe(op)
	case wire.Unsub:
		c.client.Unsubscribe(string(op.Sid), op.Max)
		c.ok()
	case wire.PingOp:
		c.pong()
	case wire.PongOp:
		c.timers.ponged()
	case wire.Connect:
		return c.connected(op.Data)
	case wire.Ignored:
	}
	return true
}

// ok acknowledges an operation to a verbose client.
func (c *conn) ok() {
	if c.connect.Verbose {
		c.client.Send(&c.batch, wire.OK)
	}
}

// Reply subjects that only the server itself may use.
var reservedReplies = [][]byte{[]byte("_R_."), []byte("_GR_."), []byte("$GR."), []byte("$JS.ACK.")}

// Names that nats-server reserves for its own traffic, which may reach it over a leaf connection.
var reservedSubjects = []byte("$NRG.")

const reservedQueue = "_sys_"

func (c *conn) inSystemAccount() bool { return c.client.Account() == c.srv.broker.System() }

func (c *conn) publish(op *wire.Op) bool {
	if op.Kind == wire.HPub && !c.headers() {
		c.fail(nil, ProtocolViolation)
		return false
	}
	c.owes = c.owes || len(op.Reply) > 0
	c.msgsIn++
	c.bytesIn += int64(len(op.Header) + len(op.Data))
	if len(op.Header) > 0 && c.client.Asks(op.Header) {
		c.publishTraced(op)
	} else {
		c.route(op, nil)
	}
	return true
}

// publishTraced sends a message on its way whose header may ask for a trace.
func (c *conn) publishTraced(op *wire.Op) {
	t, header, pass := c.client.Trace(&c.batch, op.Subject, op.Header, op.Data)
	if !pass {
		return
	}
	op.Header = header
	c.route(op, t)
	t.End()
}

// tooLarge tells who traces a message that it was too large, if what of it has come says that it is traced.
func (c *conn) tooLarge(op *wire.Op) {
	if c.authed && c.headers() && c.client.Asks(op.Header) {
		t, _, _ := c.client.Trace(&c.batch, op.Subject, op.Header, nil)
		t.Refuse("maximum payload exceeded")
		t.End()
	}
}

// route sends a message on its way, if the client may.
func (c *conn) route(op *wire.Op, t *msgtrace.Trace) {
	if isReservedReply(op.Reply) || !c.client.MayName(op.Reply) {
		text := `Permissions Violation for Publish with Reply of "` + string(op.Reply) + `"`
		t.Refuse(text)
		c.client.SendErr(&c.batch, text)
		c.refused("Publish Violation - Reply", string(op.Reply), "")
		return
	}
	if bytes.HasPrefix(op.Subject, reservedSubjects) && !c.inSystemAccount() {
		text := `Permissions Violation for Publish to "` + string(op.Subject) + `"`
		t.Refuse(text)
		c.client.SendErr(&c.batch, text)
		c.refused("Publish Violation - Subject", string(op.Subject), "")
		return
	}
	if c.connect.Pedantic && !subject.ValidLiteral(unsafe.String(unsafe.SliceData(op.Subject), len(op.Subject))) {
		c.client.SendErr(&c.batch, errPublishSubject.Error())
	}
	if c.connect.Verbose {
		c.client.Send(&c.batch, wire.OK)
	}
	if !c.client.Publish(&c.batch, t, op.Subject, op.Reply, op.Header, op.Data) {
		c.refused("Publish Violation - Subject", string(op.Subject), "")
	} else if c.relayed {
		c.noteWatchRequest(op.Subject)
	}
}

func isReservedReply(reply []byte) bool {
	if len(reply) <= 3 || reply[0] != '_' && reply[0] != '$' {
		return false
	}
	for _, prefix := range reservedReplies {
		if bytes.HasPrefix(reply, prefix) {
			return true
		}
	}
	return false
}

func (c *conn) subscribe(op *wire.Op) bool {
	subj := string(op.Subject)
	if limit := c.opts.TokensMax; limit > 0 && subject.CountTokens(subj) > limit {
		c.client.SendErr(&c.batch, `Permissions Violation for Subscription to "`+subj+`", too many tokens`)
		c.refused("Subscription Violation Too Many Tokens - Subject", subj, string(op.Queue))
		return true
	}
	var err error
	if string(op.Queue) == reservedQueue {
		err = broker.DeniedSubscription(subj, reservedQueue)
	} else {
		err = c.client.Subscribe(subj, string(op.Queue), string(op.Sid))
	}
	if err != nil {
		c.client.SendErr(&c.batch, err.Error())
		c.refused("Subscription Violation - Subject", subj, string(op.Queue))
		return true
	}
	c.ok()
	return true
}

// headers reports whether headers are in force on this connection.
func (c *conn) headers() bool { return c.connect.Headers && !c.opts.NoHeaders }

// PayloadMax is the tighter of the server's bound and the user's.
func (c *conn) PayloadMax() int {
	limit := c.opts.PayloadMax
	if own := int(c.ownPayload.Load()); own != 0 && own < limit {
		return max(own, 0)
	}
	return limit
}

// connected handles CONNECT.
func (c *conn) connected(data []byte) bool {
	o, err := wire.ParseConnect(data, c.connect)
	if err != nil {
		c.fail(nil, ProtocolViolation)
		return false
	}
	c.connect = o
	if !c.authenticate() {
		return false
	}
	if o.Protocol < 0 || o.Protocol > 1 {
		c.fail(errProtocolVersion, BadClientProtocolVersion)
		return false
	}
	if o.NoResponders && !c.headers() {
		c.fail(errNeedsHeaders, NoRespondersRequiresHeaders)
		return false
	}
	c.mu.Lock()
	c.mu.connected = true
	c.mu.Unlock()
	c.timers.startPings(min(c.opts.PingInterval, firstPing+rand.N(firstPingSpread)), c.pingDue)
	c.ok()
	return true
}

// tell tells who watches that this connection has come or gone. Many an end was never a beginning.
func (c *conn) tell(open bool) {
	if c.srv.watch == nil || c.told == open {
		return
	}
	c.told = open
	c.srv.watch(c.client.Account().Name(), open, func() ConnInfo { return c.describe(false) })
}

// pong answers a PING. After the first one that follows CONNECT, the client may be sent INFO at any
// time; before, any INFO would break its connection attempt.
func (c *conn) pong() {
	c.client.Pong(&c.batch)
	c.mu.Lock()
	first := c.mu.connected && !c.mu.async && c.connect.Protocol >= 1
	c.mu.Unlock()
	if !first {
		return
	}
	c.client.Send(&c.batch, string(wire.AppendInfoLine(nil, c.info(true))))
	c.mu.Lock()
	c.mu.async = true
	c.mu.Unlock()
}
