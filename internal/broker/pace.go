package broker

import (
	"bytes"
	"slices"
	"strings"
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
// room.go for the bounds of the lanes, and ADR 115 for the reasons.

const (
	laneQuantum = 4 << 10     // bytes that a lane may send in one round
	laneQuiet   = time.Second // a subscription that has had no lane for this long is served first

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

	quiet, busy []*lane       // in the order of service; quiet ones go first, and each is in one list
	wake        chan struct{} // nil unless Client.pump is running, as it is while held is above 0
}

// lane is the messages that wait for one subscription.
type lane struct {
	sub     *Sub
	chunks  chunks
	sizes   []int32 // of the messages in chunks
	bytes   int
	deficit int // the bytes that it may still send in this round; negative after a large message

	remote bool // its watcher runs on another server
	paused bool // that server has been asked to pause
}

// paces reports whether a message is a delivery of a bucket's watcher, or a chunk of a backup. Another server's message is
// known only by its subjects.
func (d *delivery) paces() bool {
	if strings.HasPrefix(d.msg.Reply, AckPrefix) {
		return strings.HasPrefix(d.msg.Subject, "$KV.") && !d.batch.Unpaced
	}
	return strings.HasPrefix(d.msg.Reply, "$JS.SNAPSHOT.ACK.") && d.from == nil
}

// isHeartbeat reports whether a message is a consumer's idle heartbeat. One that would wait in a lane is dropped. It would
// arrive among the deliveries, and the JavaScript client ends a listing at the first heartbeat.
func isHeartbeat(m *Msg) bool {
	return bytes.HasPrefix(m.Header, []byte("NATS/1.0 100 Idle Heartbeat"))
}

// beginMessage locks the outbox to add a message of about n bytes, and returns the chunk for it. It returns nil, without
// the lock, if the message is dropped. Otherwise the caller must call addedMessage.
func (c *Client) beginMessage(d *delivery, s *Sub, n int) *chunk {
	o, p := &c.out, &c.out.pace
	o.mu.Lock()
	paced := p.conn != nil && d.paces()
	if paced && p.held == 0 && p.meter.credit <= 0 {
		o.mu.Unlock()
		c.flush(nil) // The batch may have collected output that the socket would take.
		o.mu.Lock()
		c.measure(time.Now())
	}
	switch {
	case o.closing, s.lane != nil && isHeartbeat(d.msg):
		o.mu.Unlock()
		return nil
	case s.lane != nil:
	case paced && (p.held > 0 || p.meter.credit <= 0):
		c.openLane(s, d.arrived)
	default:
		if p.held > 0 {
			o.precedeInfo(d.msg.Data)
		}
		return o.queue.room(n)
	}
	return s.lane.chunks.room(n)
}

// addedMessage unlocks the outbox after a message of n bytes was added to the result of beginMessage.
func (c *Client) addedMessage(d *delivery, s *Sub, n int) {
	p := &c.out.pace
	switch l := s.lane; {
	case l != nil:
		l.sizes, l.bytes = append(l.sizes, int32(n)), l.bytes+n
		p.held += n
		if l.needsPause() && c.full(p.held) {
			p.wakePump()
		}
	case p.conn != nil && d.paces():
		p.meter.spend(n)
	default:
		p.meter.queued += int64(n)
	}
	c.grown(n, d.batch)
}

// measure renews the connection's credit. c.out.mu is held.
func (c *Client) measure(now time.Time) {
	o := &c.out
	o.pace.meter.measure(now, o.bytes-o.pace.held+o.pace.conn.Unsent())
}

// openLane gives a subscription an empty lane. c.out.mu is held.
func (c *Client) openLane(s *Sub, remote bool) {
	p := &c.out.pace
	s.lane = &lane{sub: s, remote: remote}
	if time.Since(s.laneClosed) > laneQuiet {
		p.quiet = append(p.quiet, s.lane)
	} else {
		p.busy = append(p.busy, s.lane)
	}
	if p.wake == nil {
		p.wake = make(chan struct{}, 1)
		s.account.broker.congestion.Add(1)
		go c.pump(s.account.broker, p.wake)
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
func (c *Client) pump(b *Broker, wake <-chan struct{}) {
	defer b.congestion.Add(-1)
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
		moved := o.serveLanes(now)
		stalled := min(now.Sub(began), now.Sub(p.meter.progress))
		if p.held > stalledHeldMax && stalled > p.conn.WriteDeadline() {
			c.drop()
			c.conn.Abort(true, nil)
		}
		crowded, eased := c.lanesToPause(len(paused) > 0)
		done, idle := p.held == 0, p.meter.unsent == 0
		if done {
			p.quiet, p.busy, p.wake = nil, nil, nil
		}
		o.mu.Unlock()

		if moved {
			c.flush(nil)
		}
		if done {
			return
		}
		if eased {
			paused.lift()
		}
		paused.add(crowded)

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

// serveLanes moves messages from the lanes to the queue while there is credit, and reports whether it has moved any. The
// lanes share the credit equally, by deficit round robin. o.mu is held, so it moves a bounded amount.
func (o *outbox) serveLanes(now time.Time) (moved bool) {
	p := &o.pace
	for before := p.held; p.held > 0 && p.meter.credit > 0 && before-p.held < flushAt; moved = p.held < before {
		list := &p.busy
		if len(p.quiet) > 0 {
			list = &p.quiet
		}
		l := (*list)[0]
		(*list)[0], *list = nil, (*list)[1:]
		for l.deficit += laneQuantum; l.bytes > 0 && l.deficit > 0; {
			l.deficit -= o.advance(l)
		}
		if l.bytes > 0 {
			p.busy = append(p.busy, l)
		} else {
			l.sub.laneClosed = now
		}
	}
	return moved
}

// advance moves the oldest message of a lane to the queue, and returns its size. o.mu is held.
func (o *outbox) advance(l *lane) int {
	n, from := int(l.sizes[0]), l.chunks[0]
	to := o.queue.room(n)
	to.b = append(to.b, from.b[from.off:from.off+n]...)
	from.off += n
	if from.off == len(from.b) {
		release(l.chunks.pop())
	}
	l.sizes, l.bytes = l.sizes[1:], l.bytes-n
	if l.bytes == 0 {
		l.sub.lane = nil
	}
	o.pace.held -= n
	o.pace.meter.spend(n)
	return n
}

const (
	infoReplyPrefix = `{"type":"io.nats.jetstream.api.v1.consumer_info_response"`
	infoSubjectKey  = `"deliver_subject":"`
)

// precedeInfo lets a consumer's next delivery precede a reply that describes the consumer. If the reply overtook all of its
// deliveries, nats-py would take the bucket for empty. o.mu is held.
func (o *outbox) precedeInfo(data []byte) {
	if !bytes.HasPrefix(data, []byte(infoReplyPrefix)) {
		return
	}
	_, rest, _ := bytes.Cut(data, []byte(infoSubjectKey))
	to, _, _ := bytes.Cut(rest, []byte(`"`))
	for l := range o.pace.lanes {
		if l.sub.subject == view(to) {
			o.advance(l)
		}
	}
}

// lanes yields the lanes that are not empty.
func (p *pacer) lanes(yield func(*lane) bool) {
	for _, list := range [...][]*lane{p.quiet, p.busy} {
		if slices.ContainsFunc(list, func(l *lane) bool { return l.bytes > 0 && !yield(l) }) {
			return
		}
	}
}

// emptyLanes moves all waiting messages to the queue, because the connection is about to end. o.mu is held.
func (o *outbox) emptyLanes() {
	for l := range o.pace.lanes {
		for l.bytes > 0 {
			o.advance(l)
		}
	}
	o.pace.wakePump()
}

// dropLane discards the messages of a lane. It stays in its list until its turn. o.mu is held.
func (o *outbox) dropLane(l *lane) {
	for _, k := range l.chunks {
		release(k)
	}
	o.bytes -= l.bytes
	o.pace.held -= l.bytes
	l.chunks, l.sizes, l.bytes, l.sub.lane = nil, nil, 0, nil
	o.pace.wakePump()
}

// dropHeld discards the messages that wait for a subscription which the client has ended.
func (c *Client) dropHeld(s *Sub) {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	if s.lane != nil {
		c.out.dropLane(s.lane)
		c.countUnread(0)
	}
}
