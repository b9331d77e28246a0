package msgtrace

import (
	"strconv"
	"sync"
	"time"
)

// Reasons why a subscriber does not receive a message. The texts match nats-server's.
const (
	NoEcho      = "Not delivered because of no echo"
	SubDenied   = "Not delivered because subscription denies this subject"
	SubClosed   = "Not delivered because subscription is closed"
	SubExceeded = "Not delivered because auto-unsubscribe exceeded"
	PeerClosed  = "Not delivered because client is closed"

	noSupportOnly = "Not delivered because remote does not support message tracing"
	noSupport     = "Message delivered but remote does not support message tracing so no trace event generated from there"
)

// Trace collects what happens to one message on this server. It is safe for concurrent use.
type Trace struct {
	opts    Options
	account string
	dest    string
	send    func(*Trace)

	mu    sync.Mutex
	event Event
	open  int // outstanding reports: one for routing, and one for each stream that takes the message
}

// Begin starts the trace of an incoming message. send is called once, when the trace is complete.
func Begin(w Options, dest string, from Peer, account, subject string, size int, send func(*Trace)) *Trace {
	t := &Trace{opts: w, account: account, dest: dest, send: send, open: 1}
	t.event.Request = Request{w.header, size}
	t.event.Steps = []any{&arrival{step: now("in"), Peer: from, Account: account, Subject: subject}}
	return t
}

// Only reports whether the message is only traced and must not be delivered.
func (t *Trace) Only() bool { return t != nil && t.opts.Only }

// Account and Dest return the account and subject to which the trace event is published. Accept returns the encodings
// that the requester accepts.
func (t *Trace) Account() string { return t.account }
func (t *Trace) Dest() string    { return t.dest }
func (t *Trace) Accept() string  { return t.opts.Accept }

// Event returns the event. Call it only from the send function that was passed to Begin.
func (t *Trace) Event() *Event { return &t.event }

// End is called when the message has been routed.
func (t *Trace) End() {
	if t != nil {
		t.close()
	}
}

func (t *Trace) close() {
	t.mu.Lock()
	t.open--
	last := t.open == 0
	t.mu.Unlock()
	if last {
		t.send(t)
	}
}

func (t *Trace) add(step any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.event.Steps = append(t.event.Steps, step)
}

// Refuse records why the message was rejected.
func (t *Trace) Refuse(why string) {
	if t != nil {
		t.event.Steps[0].(*arrival).Error = why
	}
}

// Mapped records that a mapping changed the subject.
func (t *Trace) Mapped(to string) { t.add(&mapping{now("sm"), to}) }

// StreamExport and ServiceImport record that the message crosses into another account.
func (t *Trace) StreamExport(account, to string) { t.add(&streamExport{now("se"), account, to}) }
func (t *Trace) ServiceImport(account, from, to string) {
	t.add(&serviceImport{now("si"), account, from, to})
}

// Sent records the delivery to a subscriber. why is the reason if the message was not delivered.
func (t *Trace) Sent(to Peer, account, subject, queue, why string) {
	d := &departure{step: now("eg"), Peer: to, Subject: subject, Queue: queue, Error: why}
	if account != t.account {
		d.Account = account
	}
	t.add(d)
}

// Forward records that the message is sent to another server. The able parameter is true if that server supports
// tracing and will send its own event. Forward returns the header to send, or false if the message must not be sent.
func (t *Trace) Forward(to Peer, able bool, block []byte) ([]byte, bool) {
	d := &departure{step: now("eg"), Peer: to}
	defer t.add(d)
	switch {
	case able:
		t.mu.Lock()
		t.event.Hops++
		d.Hop = strconv.Itoa(t.event.Hops)
		t.mu.Unlock()
		if t.opts.Hop != "" {
			d.Hop = t.opts.Hop + "." + d.Hop
		}
		return with(block, HeaderHop, d.Hop), true
	case t.opts.Only:
		d.Error = noSupportOnly
		return nil, false
	}
	d.Error = noSupport
	return block, true
}

// Redirect returns a copy of a header block that makes other servers send their trace events to dest. It is used when
// the message crosses into another account, where the original destination subject does not reach the requester.
func Redirect(block []byte, dest string) []byte { return with(block, HeaderDest, dest) }

// storedWithin is the longest time that a trace event waits for a stream to report whether it stored the message.
const storedWithin = 2 * time.Second

// Storing records that a stream has received the message. The trace event is then held back until Stored or NotStored
// reports the outcome, or until storedWithin has passed.
func (t *Trace) Storing(stream string) {
	s := &storing{step: now("js"), Stream: stream}
	s.late = time.AfterFunc(storedWithin, func() { t.finish(stream, func(*storing) {}) })
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open++
	t.event.Steps = append(t.event.Steps, s)
}

// Stored records the subject under which the stream has stored the message, or would store it. unwanted means that the
// stream drops it because no consumer is interested.
func (t *Trace) Stored(stream, subject string, unwanted bool) {
	t.finish(stream, func(s *storing) { s.Subject, s.NoInterest = subject, unwanted })
}

// NotStored records why the stream rejected the message.
func (t *Trace) NotStored(stream, why string) { t.finish(stream, func(s *storing) { s.Error = why }) }

func (t *Trace) finish(stream string, say func(*storing)) {
	if t == nil {
		return
	}
	t.mu.Lock()
	var found *storing
	for _, one := range t.event.Steps {
		if s, ok := one.(*storing); ok && s.Stream == stream && s.late != nil {
			found = s
			break
		}
	}
	if found != nil {
		found.late.Stop()
		found.late, found.step = nil, now("js")
		say(found)
	}
	t.mu.Unlock()
	if found != nil {
		t.close()
	}
}
