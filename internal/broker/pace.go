package broker

import (
	"container/heap"
	"slices"
	"time"
)

// Nothing can overtake the bytes in a socket. So the deliveries of bucket watchers enter it only as fast as it drains, and
// wait in one lane for each subscription until then. PONGs, replies and other messages bypass the lanes.
//
//	watcher --> lane --\
//	watcher --> lane ---+--> outbox.queue --> socket
//	everything else ---/
//
// A lane also holds the other messages of its subscription, such as flow control requests, so their order is kept. See
// Class for what waits in a lane, room.go and waiting.go for the bounds, and ADR 115 for the reasons.

const (
	laneQuiet = time.Second // the first message of a subscription that has had no lane for this long goes first

	pollMin     = time.Millisecond
	pollMax     = 32 * time.Millisecond
	pollStalled = 250 * time.Millisecond // once the socket has sent nothing for a second

	// stalledHeldMax is how much may wait for a client that reads nothing. A socket's buffer would hold as much.
	stalledHeldMax = 4 << 20
)

// PacedConn is a Conn whose watchers are paced. Its methods are called under the lock of the client's output.
type PacedConn interface {
	Conn

	// Unsent returns how many bytes the socket has taken but not sent, or 0 if that is unknown.
	Unsent() int

	// WriteDeadline returns how long a client may read nothing while much output waits for it.
	WriteDeadline() time.Duration
}

// pacer is the pacing state of one connection. outbox.mu guards it.
type pacer struct {
	conn  PacedConn // nil: the connection is not paced
	meter meter
	held  int // the part of outbox.bytes that is in lanes

	lanes lanes
	share int64         // the bytes that a lane would have sent so far if it had always had an equal share
	wake  chan struct{} // nil unless Client.pump is running, as it is while held is above 0

	toPause  []*Sub // Client.pump must pause their watchers
	listings listings
	pongs    int // see Client.Pong
}

// lane is the messages that wait for one subscription.
type lane struct {
	sub    *Sub
	chunks chunks
	sizes  []int32 // of the messages in chunks
	bytes  int

	due   int64 // the pacer.share at which its first message is due
	quiet bool  // that message goes first regardless
	index int   // in pacer.lanes

	listed int // how many of its first messages belong to a listing

	remote bool // its watcher runs on another server
	paused bool // that server has been asked to pause
	kept   bool // it has had a message that must never be discarded
	backup bool // it has had a message of ClassChunk
}

// lanes is a heap in the order of service. It implements weighted fair queuing, so a subscription's share of the link does
// not depend on the size of its messages, or on how often its lane runs empty.
type lanes []*lane

func (h lanes) Len() int { return len(h) }

func (h lanes) Less(i, j int) bool {
	if h[i].quiet != h[j].quiet {
		return h[i].quiet
	}
	return h[i].due < h[j].due
}

func (h lanes) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *lanes) Push(x any) {
	l := x.(*lane)
	l.index, *h = len(*h), append(*h, l)
}

func (h *lanes) Pop() any {
	last := len(*h) - 1
	l := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return l
}

// paces reports whether a message may have to wait in a lane. A member of a queue group gets none, because Account.Room
// would not bound it.
func (p *pacer) paces(m *Msg, s *Sub) bool { return m.Class.paced() && p.conn != nil && s.queue == "" }

// beginMessage locks the outbox to add a message of about n bytes, and returns the queue for it. It returns nil, without
// the lock, if the message is dropped. Otherwise the caller must call addedMessage.
func (c *Client) beginMessage(d *delivery, s *Sub, n int) *chunks {
	o, p, m := &c.out, &c.out.pace, d.msg
	if m.Class == ClassInfo {
		c.precedeInfo(m.Data)
	}
	o.mu.Lock()
	paced := p.paces(m, s)
	if paced && p.held == 0 && p.meter.credit <= 0 {
		o.mu.Unlock()
		c.flush(nil) // The batch may have collected output that the socket would take.
		o.mu.Lock()
		c.measure(time.Now())
	}
	switch listing := len(p.listings.subs) > 0; {
	case o.closing, s.lane != nil && m.Class == ClassHeartbeat:
		o.mu.Unlock()
		return nil
	case s.lane != nil:
	case paced && (p.held > 0 || !c.hasCredit() || listing && !s.listing):
		c.openLane(s, n, d.arrived || m.origin.via != nil)
	default:
		if listing && !paced && n > 4*p.meter.window {
			o.finishListings()
		}
		return &o.queue
	}
	return &s.lane.chunks
}

// addedMessage unlocks the outbox after a message of n bytes was added to the result of beginMessage.
// See grown for allocated.
func (c *Client) addedMessage(d *delivery, s *Sub, n, allocated int) {
	p, m := &c.out.pace, d.msg
	switch {
	case s.lane != nil:
		c.addedToLane(s.lane, m, n)
	case p.paces(m, s):
		p.meter.spend(n)
		s.end = p.meter.queued
	default:
		p.meter.queued += int64(n)
		s.end = p.meter.queued
		if c.out.blocked && n < ClaimMin {
			c.out.small += n
		}
	}
	if s.listing || m.Class.lists() && p.paces(m, s) {
		p.listings.add(s, m.Class)
	}
	c.grown(n, allocated, d.batch)
}

// addedToLane records a message of n bytes at the end of a lane. c.out.mu is held.
func (c *Client) addedToLane(l *lane, m *Msg, n int) {
	p := &c.out.pace
	l.sizes, l.bytes = append(l.sizes, int32(n)), l.bytes+n
	p.held += n
	switch m.Class {
	case ClassWatch, ClassWatchListing:
	case ClassChunk:
		l.backup = true
	case ClassPaced, ClassPacedListing:
		l.kept = true
	default: // A status concerns only the deliveries around it.
		l.kept = l.kept || !m.isStatus()
	}
	if l.remote && !l.paused && c.mustPause(l) {
		l.paused, p.toPause = true, append(p.toPause, l.sub)
		p.wakePump()
	}
}

// isStatus reports whether the header block begins with a status code, which only a server sends.
func (m *Msg) isStatus() bool {
	return len(m.Header) > len("NATS/1.0") && m.Header[len("NATS/1.0")] == ' '
}

// measure renews the connection's credit. c.out.mu is held.
func (c *Client) measure(now time.Time) {
	o := &c.out
	o.pace.meter.measure(now, o.bytes-o.pace.held+o.pace.conn.Unsent())
}

// openLane gives a subscription a lane for a message of about n bytes. c.out.mu is held.
func (c *Client) openLane(s *Sub, n int, remote bool) {
	p := &c.out.pace
	s.lane = &lane{sub: s, due: max(s.laneDue, p.share) + int64(n), quiet: time.Since(s.laneClosed) > laneQuiet, remote: remote}
	heap.Push(&p.lanes, s.lane)
	if p.wake == nil {
		p.wake = make(chan struct{}, 1)
		go c.pump(p.wake)
	}
}

func (p *pacer) wakePump() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// pump moves messages from the lanes to the socket until the lanes are empty, as they are once the connection ends. It
// polls, because a socket does not report when its queue gets short.
func (c *Client) pump(wake <-chan struct{}) {
	paused := make(pauses)
	defer paused.lift()

	o, p := &c.out, &c.out.pace
	began, poll := time.Now(), pollMin
	timer := time.NewTimer(poll)
	defer timer.Stop()
	for waited := false; ; {
		o.mu.Lock()
		now := time.Now()
		c.measure(now)
		p.listings.expire(now, c.hasCredit())
		moved := c.serveLanes()
		stalled := min(now.Sub(began), now.Sub(p.meter.progress))
		if p.held > stalledHeldMax && stalled > p.conn.WriteDeadline() {
			c.drop()
			c.conn.Abort(true, nil)
		}
		resume, pause := c.resumable(paused), p.toPause
		p.toPause = nil
		done, idle := p.held == 0, p.meter.unsent == 0
		if done {
			p.lanes, p.wake = nil, nil
		}
		o.mu.Unlock()

		if moved {
			c.flush(nil)
		}
		if done {
			return
		}
		paused.remove(resume)
		paused.add(pause)

		switch {
		case moved && idle:
			poll, waited = pollMin, false
			continue
		case moved:
			poll, waited = max(poll/2, pollMin), false
			continue
		case stalled > time.Second:
			poll = pollStalled
		case waited:
			poll = min(2*poll, pollMax)
		}
		timer.Reset(poll)
		select {
		case <-timer.C:
			waited = true
		case <-wake:
		}
	}
}

// serveLanes moves messages from the lanes to the queue while there is credit, and reports whether it has moved any. c.out.mu
// is held, so it moves a bounded amount.
func (c *Client) serveLanes() (moved bool) {
	p := &c.out.pace
	before := p.held
	for p.held > 0 && c.hasCredit() && before-p.held < flushAt {
		l := p.next()
		if l == nil {
			break
		}
		c.out.advance(l)
	}
	return p.held < before
}

// advance moves the oldest message of a lane to the queue. o.mu is held.
func (o *outbox) advance(l *lane) {
	p, n := &o.pace, int(l.sizes[0])
	for left := n; left > 0; { // A message with a shared payload has two chunks.
		from := l.chunks[0]
		part := min(left, len(from.b)-from.off)
		left -= part
		if whole := part == len(from.b); whole && (part >= sharedMin || left > 0) {
			o.queue = append(o.queue, l.chunks.pop())
			continue
		}
		to := o.queue.room(part)
		to.b = append(to.b, from.b[from.off:from.off+part]...)
		from.off += part
		if from.off == len(from.b) {
			o.release(l.chunks.pop())
		}
	}
	l.sizes, l.bytes = l.sizes[1:], l.bytes-n
	p.held -= n
	p.meter.spend(n)
	l.sub.end = p.meter.queued
	if l.listed > 0 {
		l.listed--
		p.listings.sent(l.sub)
	} else if len(p.listings.subs) > 0 {
		p.listings.cut += n
	}

	p.share += int64(n / len(p.lanes))
	if !l.quiet {
		p.share = max(p.share, l.due-int64(n))
	}
	if l.bytes == 0 {
		l.sub.lane, l.sub.laneDue, l.sub.laneClosed = nil, l.due, time.Now()
		heap.Remove(&p.lanes, l.index)
		return
	}
	l.due, l.quiet = l.due+int64(l.sizes[0]), false
	heap.Fix(&p.lanes, l.index)
}

// precedeInfo moves the next delivery of the consumer that a message of ClassInfo describes to the queue.
func (c *Client) precedeInfo(info []byte) {
	o := &c.out
	o.mu.Lock()
	waiting := o.pace.held > 0
	o.mu.Unlock()
	if !waiting || c.broker.Classifier == nil {
		return
	}
	to := c.broker.Classifier.DeliverSubject(info)
	o.mu.Lock()
	defer o.mu.Unlock()
	if i := slices.IndexFunc(o.pace.lanes, func(l *lane) bool { return l.sub.subject == to }); i >= 0 {
		o.advance(o.pace.lanes[i])
	}
}

// emptyLanes moves all waiting messages to the queue, because the connection is about to end. o.mu is held.
func (o *outbox) emptyLanes() {
	for len(o.pace.lanes) > 0 {
		o.advance(o.pace.lanes[0])
	}
	o.pace.wakePump()
}

// dropLane discards the messages of a lane. o.mu is held.
func (o *outbox) dropLane(l *lane) {
	for _, k := range l.chunks {
		o.release(k)
	}
	o.bytes -= l.bytes
	o.pace.held -= l.bytes
	l.sub.lane = nil
	if l.listed > 0 {
		l.sub.listing = false
		o.pace.listings.prune()
	}
	heap.Remove(&o.pace.lanes, l.index)
	o.pace.wakePump()
}
