package broker

import (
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
