package consumer

import (
	"errors"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Every client checks the consumer sequence of a watcher's deliveries, and resumes with a new consumer after a mismatch
// or after missed heartbeats. But the Java, .NET and JavaScript clients ignore the sequence in a heartbeat, so they would
// never notice that the last deliveries were lost.
//
// A watcher whose deliveries are in doubt therefore sends no heartbeat until it has sent another delivery. If none is
// pending, it repeats the last one. A client that lacks only that one accepts it, and any other client discards it and
// resumes at its own position. If the message is no longer stored, the silence has the same effect.

// Receipt is what a watcher knows about the deliveries that its client has received. Its JSON keys are part of the peer
// protocol and of the watchers file.
type Receipt struct {
	Last      uint64 `json:"last,omitempty"`      // the stream sequence of the last delivery; 0 if unknown
	Confirmed uint64 `json:"confirmed,omitempty"` // the consumer sequence up to which the client has confirmed them
}

type receipt struct {
	Receipt
	watched Watched // nil unless the consumer is an ordered push watcher
	asked   uint64  // the consumer sequence that the open flow control request covers
	doubt   bool
}

// Watched is the stream of a watcher.
type Watched interface {
	// Current reports whether the local replica receives the stream's changes, or is allowed to be stale.
	Current() bool
	// StrictResume reports whether a resume can be refused. The watcher then has its deliveries confirmed, so that a
	// client that has missed nothing need not resume.
	StrictResume() bool
}

// heartbeatRetry is the delay of a heartbeat that had to be withheld. It is short, so that an election does not cost a
// whole heartbeat interval.
const heartbeatRetry = int64(500 * time.Millisecond)

// Receipt returns the state that another server needs to continue the watcher; see Spec.Receipt.
func (c *Consumer) Receipt() Receipt { return c.receipt.Receipt }

// Doubt reports that a watcher's client may have missed deliveries. It does nothing for other consumers.
func (c *Consumer) Doubt() {
	if c.receipt.watched != nil && c.receipt.Confirmed != c.acks.Delivered().Consumer {
		c.receipt.doubt = true
		c.flow.renew() // The open request may be lost too, and a reply to it would confirm nothing.
	}
}

// InDoubt reports whether Doubt has taken effect, and nothing was delivered since.
func (c *Consumer) InDoubt() bool { return c.receipt.doubt }

// settleReceipt runs when a push consumer has nothing more to deliver.
func (c *Consumer) settleReceipt(t *Turn) {
	r := &c.receipt
	if r.watched == nil || t.Err != nil {
		return
	}
	// Without a leader, the client could not create its new consumer.
	if r.doubt && c.source.pending() == 0 && r.watched.Current() {
		c.repeatLast(t)
	}
	if !r.doubt && r.Confirmed != c.acks.Delivered().Consumer && r.watched.StrictResume() {
		c.askFlow(t)
	}
}

// repeatLast sends the last delivery again, with the same consumer sequence.
func (c *Consumer) repeatLast(t *Turn) {
	if c.receipt.Last == 0 {
		return
	}
	m, err := t.Reader.Load(c.receipt.Last)
	if err != nil {
		if !errors.Is(err, storage.ErrNotFound) {
			t.Err = err
		}
		return
	}
	if f := c.Filters(); len(f) > 0 && !slices.ContainsFunc(f, func(f string) bool { return subject.Match(f, m.Subject) }) {
		return // The filters have changed since.
	}
	o := Out{To: c.deliverTo, Subject: m.Subject, Header: m.Header, Data: m.Data}
	o.Reply = t.replies.encode(c.ackPrefix, &m, 1, c.acks.Delivered().Consumer, 0)
	if c.cfg.HeadersOnly {
		o.Header, o.Data = c.headerOnly(&m), nil
	}
	t.message(o)
	c.receipt.doubt = false
	c.putOffHeartbeat(t.Now)
}

// mayBeat reports whether a heartbeat would be truthful.
func (r *receipt) mayBeat() bool { return r.watched == nil || !r.doubt && r.watched.Current() }
