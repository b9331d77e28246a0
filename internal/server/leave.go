package server

import (
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/subject"
)

// Clients do not resend their requests in flight, so closing a connection would make each of them time out. A server
// that stops, or is not keeping up, moves a client in three steps instead:
//
//  1. It half-closes the connection, so the client reconnects to another server.
//  2. It reads and executes what the client has already sent.
//  3. It keeps the replies until the client has subscribed on the other server, and forwards them there.
const (
	// leaveTimeout bounds step 2 (see readRemainder) and step 3. A client that has not reconnected by then is unlikely to.
	// Clients that have tried all servers that they know wait two seconds and some more before they try again.
	leaveTimeout = 3 * time.Second
	leaveLook    = 2 * time.Millisecond

	// leavePause lies between the last answer and the end of the stream. An answer sets off the next request, and a client that sees
	// the end drops what it has buffered and not written yet.
	leavePause = 100 * time.Millisecond

	// leaveSettle is how long the last requests have to be answered before what answers them stops, and how long an
	// answer may be on its way to where the client was once it is elsewhere.
	leaveSettle = 200 * time.Millisecond

	// lateBytesMax bounds the replies that are kept for one client. Replies up to lateSmallMax have lateSmallRoom beyond
	// that, because a client can repeat a read, but not a write whose acknowledgment was dropped.
	lateBytesMax, lateSmallRoom = 4 << 20, 1 << 20
	lateSmallMax                = 1 << 10
)

// inboxPrefix is what the subjects of answers begin with. Messages to others are not kept: they have other
// receivers, which would get them twice.
const inboxPrefix = "_INBOX."

// lateMessages are answers for a client that has gone.
type lateMessages struct {
	reason Reason    // why the connection ends
	finish sync.Once // the stream
	idle   bool      // The client has not closed its side in leaveTimeout. Only the reader goroutine uses it.

	mu    sync.Mutex
	msgs  []broker.Msg
	bytes int
}

// keep takes a message, unless it goes to another server, where the client is. See broker.Client.Leave.
func (l *lateMessages) keep(m *broker.Msg, far bool) {
	if far || !strings.HasPrefix(m.Subject, inboxPrefix) {
		return
	}
	size, limit := int(unsafe.Sizeof(*m))+len(m.Subject)+len(m.Header)+len(m.Data), lateBytesMax
	if size <= lateSmallMax {
		limit += lateSmallRoom
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bytes+size > limit {
		return
	}
	l.bytes += size
	l.msgs = append(l.msgs, m.Clone())
}

func (l *lateMessages) holdsAny() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.msgs) > 0
}

// leave starts to move the client to another server. Further calls have no effect.
func (c *conn) leave(reason Reason) {
	if c.leaving.Load() != nil {
		return
	}
	a := c.client.Account()
	// A client without an account has no request in flight. Without a half-close, as on a WebSocket or the HTTP API's
	// pipe, the client would keep sending requests whose replies it never gets.
	if a == nil || c.kind == auth.WebSocket || !c.sock.halfCloses() || !c.srv.hasPeers() {
		c.end(reason)
		return
	}
	if late := (&lateMessages{reason: reason}); c.leaving.CompareAndSwap(nil, late) {
		c.client.Leave(late.keep)
	}
}

// readRemainder limits how long the input of a leaving client is still read. An upload that is arriving gets twice as long.
func (c *conn) readRemainder() {
	c.sock.nc.SetReadDeadline(time.Now().Add(2 * leaveTimeout))
	time.AfterFunc(leaveTimeout, func() {
		if !c.Uploading(leaveTimeout) {
			c.sock.nc.SetReadDeadline(time.Now())
		}
	})
}

// hasPeers reports whether there is another server for clients to go to.
func (s *Server) hasPeers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.peerURLs) > 0
}

// moved waits until the client is elsewhere and sends its late answers after it. It is the last thing the reader
// goroutine does before the subscriptions end.
func (c *conn) moved(l *lateMessages) {
	a := c.client.Account()
	var inboxes []string
	if !l.idle || l.holdsAny() { // A blocking client reads its socket only during a call, which may be hours away.
		inboxes = awaitedInboxes(c.client.Subscriptions())
	}
	for end := time.Now().Add(leaveTimeout); len(inboxes) > 0 && time.Now().Before(end) && c.srv.hasPeers(); {
		if !a.Far(inboxes[0]) {
			time.Sleep(leaveLook)
			continue
		}
		inboxes = inboxes[1:]
	}
	if len(inboxes) == 0 { // What was matched before it was known where the client is comes here still.
		l.send(a)
		time.Sleep(leaveSettle)
	}
	c.client.Close()
	l.send(a)
}

// awaitedInboxes returns a subject for each subscription that must reappear before the client counts as moved.
//
// Clients receive the replies to their requests on a wildcard inbox, and restore all their subscriptions in one write. A
// watch has a literal inbox, which it may give up when it reconnects. So literal inboxes count only if there is no other.
func awaitedInboxes(subs []*broker.Sub) []string {
	var literal, wildcard []string
	for _, s := range subs {
		switch name := s.Subject(); {
		case !strings.HasPrefix(name, inboxPrefix):
		case subject.HasWildcard(name):
			wildcard = append(wildcard, strings.NewReplacer("*", "x", ">", "x").Replace(name))
		default:
			literal = append(literal, name)
		}
	}
	if len(wildcard) > 0 {
		return wildcard
	}
	return literal
}

// send publishes what was kept again.
func (l *lateMessages) send(a *broker.Account) {
	l.mu.Lock()
	msgs := l.msgs
	l.msgs, l.bytes = nil, 0
	l.mu.Unlock()
	for _, m := range msgs {
		a.Resend(m)
	}
}
