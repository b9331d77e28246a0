package broker

import (
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/subject"
)

// Dismissal is the reason why the server makes a client reconnect.
type Dismissal uint8

// The reasons.
const (
	DismissIsolated     Dismissal = iota // the server is cut off from a bucket that the client relies on
	DismissSessionEnded                  // the client's ephemeral keys are gone
	DismissSlow                          // the server is not keeping up
)

// Dismissible is a connection that the server may close to make its client reconnect. Leaf connections do not implement
// it, because the clients behind one would lose the hub without noticing a reconnect.
type Dismissible interface {
	// Dismiss closes the connection without sending -ERR, because some clients do not reconnect after that.
	Dismiss(Dismissal)

	// LimitPingInterval makes the server ping the client at least this often. 0 removes the limit.
	LimitPingInterval(time.Duration)
}

// Dismissible returns the client's connection, or nil if the client is a leaf connection, belongs to another server, or
// has disconnected. c may be nil.
func (c *Client) Dismissible() Dismissible {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn, ok := c.conn.(Dismissible); ok && !c.gone {
		return conn
	}
	return nil
}

// Opened returns when a bound client connected.
func (c *Client) Opened() time.Time { return c.presence.Load().opened }

// ClientsAt returns this server's clients that listen at an address. It omits subscriptions that end in ">", because
// those observe other clients' traffic.
func (a *Account) ClientsAt(address string) (clients []*Client) {
	subj, reach := SplitAddress(address)
	var found subject.Result[*Sub]
	a.subs.Match(subj, &found)
	for _, list := range found.Plain {
		for _, s := range list {
			if !reach.includes(s) {
				continue
			}
			for s.shadowOf != nil {
				s = s.shadowOf
			}
			if s.client != nil && !strings.HasSuffix(s.subject, ">") {
				clients = append(clients, s.client)
			}
		}
	}
	return clients
}

// ClientsNamed returns this server's clients with the given Presence.Name that connected after a time.
func (b *Broker) ClientsNamed(name uint64, after time.Time) (clients []*Client) {
	d := &b.present
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.byName[name] { // order: a set
		if p.ended.IsZero() && p.opened.After(after) {
			clients = append(clients, p.client)
		}
	}
	return clients
}

// IsTool reports whether the connection has the default name of one of the operator's tools.
func (c *Client) IsTool() bool {
	name := c.Traits().Name
	return name != "" && sharedName(name)
}

// NoteRequest records when the client sent a request that may have to wait, on a clock of the caller's choice.
func (c *Client) NoteRequest(at time.Duration) { c.requested.Store(int64(at)) }

// LastRequest returns the time that was last passed to NoteRequest, or 0.
func (c *Client) LastRequest() time.Duration { return time.Duration(c.requested.Load()) }

// HasOnlyInboxes reports whether all of the client's subscriptions are for replies. reply is the reply address of one
// of its requests, which reveals a custom inbox prefix.
func (c *Client) HasOnlyInboxes(reply string) bool {
	reply, _ = SplitAddress(reply)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.subs { // order: any will do
		if s.queue != "" || !isInbox(s.subject, reply) {
			return false
		}
	}
	return true
}

// isInbox reports whether a subscription is an inbox of the client that used the reply subject.
func isInbox(subj, reply string) bool {
	parent := reply[:strings.LastIndexByte(reply, '.')+1]
	if subj == reply || parent != "" && (subj == parent+"*" || subj == parent+">") {
		return true
	}
	first, _, _ := strings.Cut(subj, ".")
	return first == "_INBOX" || hasUniqueToken(subj) && (strings.HasPrefix(reply, first+".") || strings.HasPrefix(reply, answerPrefix))
}

// hasUniqueToken reports whether a subject has a token as long as the random id that client libraries put into inboxes.
func hasUniqueToken(subj string) bool {
	const idBytes = 22
	return slices.ContainsFunc(strings.Split(subj, "."), func(token string) bool { return len(token) == idBytes })
}

// RequestObserver is called after a client's request was routed. Its arguments are valid only during the call.
type RequestObserver func(c *Client, subject, reply string, body []byte, delivered bool)

// ObserveRequests sets the observer of all clients' requests. nil removes it.
func (b *Broker) ObserveRequests(fn RequestObserver) {
	if fn == nil {
		b.requestObserver.Store(nil)
	} else {
		b.requestObserver.Store(&fn)
	}
}
