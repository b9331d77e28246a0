package msgtrace

import (
	"strconv"
	"sync"
	"time"
)

// Why a message is not sent to somebody who has subscribed.
const (
	NoEcho      = "Not delivered because of no echo"
	SubDenied   = "Not delivered because subscription denies this subject"
	SubClosed   = "Not delivered because subscription is closed"
	SubExceeded = "Not delivered because auto-unsubscribe exceeded"
	PeerClosed  = "Not delivered because client is closed"

	noSupportOnly = "Not delivered because remote does not support message tracing"
	noSupport     = "Message delivered but remote does not support message tracing so no trace event generated from there"
)

// Trace gathers what happens to one message on this server. It is for any goroutine.
type Trace struct {
	wish    Wish
	account string
	dest    string
	send    func(*Trace)

	mu    sync.Mutex
	event Event
	open  int // who will say something yet: who routes the message, and each stream that is to store it
}

// Begin is called when a message comes in. send is called once, when everything is known.
func Begin(w Wish, dest string, from Peer, account, subject string, size int, send func(*Trace)) *Trace {
	t := &Trace{wish: w, account: account, dest: dest, send: send, open: 1}
	t.event.Request = Request{w.header, size}
	t.event.Steps = []any{&arrival{step: now("in"), Peer: from, Account: account, Subject: subject}}
	return t
}

// Only reports whether the message is to arrive nowhere.
func (t *Trace) Only() bool { return t != nil && t.wish.Only }

// Account and Dest say where the event goes, Accept in which encodings.
func (t *Trace) Account() string { return t.account }
func (t *Trace) Dest() string    { return t.dest }
func (t *Trace) Accept() string  { return t.wish.Accept }

// Event is what there is to tell. It is for send.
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

// Refuse notes why the message goes nowhere.
func (t *Trace) Refuse(why string) {
	if t != nil {
		t.event.Steps[0].(*arrival).Error = why
	}
}

// Mapped notes another name of the subject.
func (t *Trace) Mapped(to string) { t.add(&mapping{now("sm"), to}) }

// StreamExport notes that somebody in another account hears the message, ServiceImport that another account answers it.
func (t *Trace) StreamExport(account, to string) { t.add(&streamExport{now("se"), account, to}) }
func (t *Trace) ServiceImport(account, from, to string) {
	t.add(&serviceImport{now("si"), account, from, to})
}

// Sent notes that a subscriber was sent the message, or why not.
func (t *Trace) Sent(to Peer, account, subject, queue, why string) {
	d := &departure{step: now("eg"), Peer: to, Subject: subject, Queue: queue, Error: why}
	if account != t.account {
		d.Account = account
	}
	t.add(d)
}

// Forward notes that the message goes to another server, which makes an event of its own if it can. It gives the header to send, and false if
// the message must not be sent.
func (t *Trace) Forward(to Peer, able bool, block []byte) ([]byte, bool) {
	d := &departure{step: now("eg"), Peer: to}
	defer t.add(d)
	switch {
	case able:
		t.mu.Lock()
		t.event.Hops++
		d.Hop = strconv.Itoa(t.event.Hops)
		t.mu.Unlock()
		if t.wish.Hop != "" {
			d.Hop = t.wish.Hop + "." + d.Hop
		}
		return with(block, HeaderHop, d.Hop), true
	case t.wish.Only:
		d.Error = noSupportOnly
		return nil, false
	}
	d.Error = noSupport
	return block, true
}

// Redirect is a header by which other servers send their events elsewhere: to where those of this message go, as another account names it.
func Redirect(block []byte, dest string) []byte { return with(block, HeaderDest, dest) }

// storedWithin is how long a stream may take to say what it does with a message.
const storedWithin = 2 * time.Second

// Storing notes that a stream takes the message. The event waits, for a while, for the outcome.
func (t *Trace) Storing(stream string) {
	s := &storing{step: now("js"), Stream: stream}
	s.late = time.AfterFunc(storedWithin, func() { t.finish(stream, func(*storing) {}) })
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open++
	t.event.Steps = append(t.event.Steps, s)
}

// Stored tells under which subject the message is in the stream, or would be. unwanted: nobody consumes it, so it is not kept.
func (t *Trace) Stored(stream, subject string, unwanted bool) {
	t.finish(stream, func(s *storing) { s.Subject, s.NoInterest = subject, unwanted })
}

// NotStored tells why the stream does not take it.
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
