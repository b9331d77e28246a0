package broker

import (
	"bytes"
	"container/heap"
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

	remote bool // its watcher runs on another server
	paused bool // that server has been asked to pause
	kept   bool // it has had a delivery that may not be a watcher's, so the end of the subscription must not discard it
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

// paces reports whether a message is a delivery of a bucket's watcher, or a chunk of a backup. Another server's message is
// known only by its subjects. A member of a queue group gets no lane, because Account.Room would not bound it.
func (d *delivery) paces(s *Sub) bool {
	if strings.HasPrefix(d.msg.Reply, AckPrefix) {
		return strings.HasPrefix(d.msg.Subject, "$KV.") && !d.batch.Unpaced && s.queue == ""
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
	paced := p.conn != nil && d.paces(s)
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
		c.openLane(s, n, d.arrived)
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
		l.kept = l.kept || !d.batch.Watcher && strings.HasPrefix(d.msg.Reply, AckPrefix)
		if l.needsPause() && c.full(p.held) {
			p.wakePump()
		}
	case p.conn != nil && d.paces(s):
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
		moved := o.serveLanes()
		stalled := min(now.Sub(began), now.Sub(p.meter.progress))
		if p.held > stalledHeldMax && stalled > p.conn.WriteDeadline() {
			c.drop()
			c.conn.Abort(true, nil)
		}
		crowded, eased := c.lanesToPause(len(paused) > 0)
		starved := c.starved(paused)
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
		for _, s := range starved {
			paused[s].Close()
			delete(paused, s)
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

// starved returns the paused subscriptions that may resume because their lanes are empty. They must not wait until the whole
// connection has room, because other watchers can keep it full forever. The limit is that of Client.room. c.out.mu is held.
func (c *Client) starved(paused pauses) (subs []*Sub) {
	if len(paused) == 0 || c.full(c.out.pace.held/3*2) {
		return nil
	}
	for s := range paused { // order: each is independent
		if s.lane == nil {
			subs = append(subs, s)
		}
	}
	return subs
}

// serveLanes moves messages from the lanes to the queue while there is credit, and reports whether it has moved any. o.mu is
// held, so it moves a bounded amount.
func (o *outbox) serveLanes() (moved bool) {
	p := &o.pace
	before := p.held
	for p.held > 0 && p.meter.credit > 0 && before-p.held < flushAt {
		o.advance(p.lanes[0])
	}
	return p.held < before
}

// advance moves the oldest message of a lane to the queue. o.mu is held.
func (o *outbox) advance(l *lane) {
	p, n, from := &o.pace, int(l.sizes[0]), l.chunks[0]
	to := o.queue.room(n)
	to.b = append(to.b, from.b[from.off:from.off+n]...)
	from.off += n
	if from.off == len(from.b) {
		release(l.chunks.pop())
	}
	l.sizes, l.bytes = l.sizes[1:], l.bytes-n
	p.held -= n
	p.meter.spend(n)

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
	if i := slices.IndexFunc(o.pace.lanes, func(l *lane) bool { return l.sub.subject == view(to) }); i >= 0 {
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
		release(k)
	}
	o.bytes -= l.bytes
	o.pace.held -= l.bytes
	l.sub.lane = nil
	heap.Remove(&o.pace.lanes, l.index)
	o.pace.wakePump()
}

// endLane empties the lane of a subscription that the client has ended. A watcher's messages are discarded. Those of another
// consumer are sent, because a client that drains expects them before the next PONG, and they may never be repeated.
func (c *Client) endLane(s *Sub) {
	o := &c.out
	o.mu.Lock()
	kept := s.lane != nil && s.lane.kept
	for kept && s.lane != nil {
		o.advance(s.lane)
	}
	if s.lane != nil {
		o.dropLane(s.lane)
		c.countUnread(0)
	}
	o.mu.Unlock()
	if kept {
		c.flush(nil)
	}
}
