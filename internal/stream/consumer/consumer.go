package consumer

import (
	"errors"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// Spec is what a consumer is made of, besides the stream.
type Spec struct {
	Stream  string
	Name    string
	Config  api.ConsumerConfig // checked, with its defaults filled in
	Created int64              // Unix nanoseconds
	Start   Start
	// Delivered is where a consumer goes on that needs no acknowledgements; zero: it begins.
	Delivered Mark
	// First, if not nil, is what the stream holds now. The consumer delivers from it what there is to be
	// delivered so far, and releases it: see first.
	First storage.Frozen
	// Expired, if not nil, selects the messages of First that have expired and must not be delivered.
	Expired func(*storage.Message) bool
	// FeedStart makes the consumer a watcher that also receives superseded revisions, if its Log is set.
	FeedStart FeedStart
	// Watched is set for an ordered push watcher, and Receipt if it continues at Delivered; see receipt.go.
	Watched Watched
	Receipt Receipt
	// Dropped is set if a mirror may have dropped a watched key since the position at which the watcher resumes.
	Dropped bool
	// TakenOver is set if the consumer continues a watcher whose server was lost.
	TakenOver bool
	// Replica is set if Config asks for the feed.
	Replica Replica
	// View is set for a watcher with initial values, also after it has delivered them; see view.go.
	View        api.View
	overwritten []storage.Message // see first
}

// Consumer is the machine of one consumer, on the server that delivers for it. It has no lock: its
// owner calls one method at a time. Whatever it wants sent it appends to the Turn it is given.
//
// The stream must not change while a method that takes a Turn runs, and every change of it must be
// reported by Stored and Removed before the next one does.
type Consumer struct {
	stream string
	name   string
	cfg    api.ConsumerConfig

	deliverTo string // DeliverAddress of cfg
	created   int64
	start     Start
	view      api.View

	deadlines      bool // see api.MetadataDeadlines
	reportsDeletes bool // see breakSequence
	dropped        bool // see KeyDropped

	source  source
	events  *events // nil unless it has asked for the feed
	acks    *Acks
	pulls   pulls
	flow    flow
	receipt receipt
	pins    pins
	groups  []string // cfg.PriorityGroups in sorted order; nil until hasGroup needs them

	// returning is set for a watcher whose client has heard nothing for a while. Its first heartbeat is then due
	// immediately, because a client that times out before its first delivery starts over at revision 1.
	returning bool

	ackPrefix string // of the reply subjects of messages
	bound     bool   // the deliver subject has interest
	unbound   int64  // since when it has not
	lastAsked int64  // when a client last pulled or acknowledged
	heartbeat int64  // when the next heartbeat of a push consumer is due, 0: none
	notBefore int64  // nothing new is delivered before (rate limit, replay at original rate)
	replay    uint64 // messages up to this sequence are replayed at their original rate
	prevTime  int64  // when the message before was stored, for that

	updated bool       // the configuration changed since the last turn, which counts as activity
	pausing bool       // a pause was seen, so its end is reported
	deleted []Advisory // about outstanding messages that were removed since the last turn

	next   delivery // what peek has found
	peeked bool
}

// delivery is a message about to be sent.
type delivery struct {
	msg   storage.Message
	again bool // it was delivered before
}

// New makes a consumer. acks is its replicated state so far, nil for a new one.
func New(r storage.Reader, spec Spec, acks *Acks, now int64) *Consumer {
	c := &Consumer{
		stream: spec.Stream, name: spec.Name, cfg: spec.Config, created: spec.Created, start: spec.Start, view: spec.View,
		acks: acks, deliverTo: spec.Config.DeliverAddress(), deadlines: spec.Config.WantsDeadlines(),
		ackPrefix: "$JS.ACK." + spec.Stream + "." + spec.Name + ".",
		unbound:   now, lastAsked: now, returning: spec.TakenOver,
	}
	if acks != nil {
		acks.takeOver(now)
		acks.review(r, Filters(&c.cfg))
	} else {
		c.acks = newAcks(ruleOf(&c.cfg), spec.Start.Seq)
		if spec.Delivered != (Mark{}) {
			c.acks.resume(spec.Delivered)
		}
	}
	at := max(spec.Start.Seq, c.acks.Delivered().Stream+1)
	if spec.FeedStart.Log != nil {
		c.source.follow(r, &spec.FeedStart, Cursor{filters: Filters(&c.cfg), next: max(at, 1), snap: spec.Start.Snap})
	} else {
		c.source.cursor = newCursor(r, Filters(&c.cfg), at, spec.Start.Snap)
	}
	if spec.First != nil {
		if h, ok := spec.First.(storage.HeaderReader); ok && c.cfg.HeadersOnly {
			h.HeadersOnly() // An update of the configuration lets go of it.
		}
		c.source.hold(spec.First, spec.overwritten, now)
		c.skipExpired(r, spec.Expired)
	}
	c.events = newEvents(r, &spec)
	if _, asks := c.cfg.View(); asks && c.source.feed != nil && c.events == nil {
		c.reportsDeletes, c.source.feed.lost = true, Gap{} // The creator reports a gap at the start.
	}
	c.flow, c.pausing = newFlow(), c.paused(now)
	c.receipt = receipt{Receipt: spec.Receipt, watched: spec.Watched}
	c.Doubt() // The previous server may have failed before its last deliveries arrived.
	c.pulls.max = c.cfg.MaxWaiting
	if c.cfg.ReplayPolicy == api.ReplayOriginal {
		c.replay = r.State().LastSeq
	}
	return c
}

// ruleOf is the part of a configuration that acknowledgements follow.
func ruleOf(cfg *api.ConsumerConfig) AckRule {
	return AckRule{
		Policy: cfg.AckPolicy, Wait: cfg.AckWait, Backoff: cfg.BackOff,
		MaxDeliver: cfg.MaxDeliver, MaxPending: cfg.MaxAckPending,
	}
}

// Filters is the list of filters of a configuration; empty: everything.
func Filters(cfg *api.ConsumerConfig) []string {
	if cfg.Readable != nil {
		return cfg.Readable
	}
	if len(cfg.FilterSubjects) > 0 {
		return cfg.FilterSubjects
	}
	if cfg.FilterSubject != "" && cfg.FilterSubject != ">" {
		return []string{cfg.FilterSubject}
	}
	return nil
}

// Name, Config and the others say what the consumer is. The configuration is only read.
func (c *Consumer) Name() string                { return c.name }
func (c *Consumer) Config() *api.ConsumerConfig { return &c.cfg }

// Progress returns where the consumer started and its last delivery. Messages that it has passed over count as
// delivered.
func (c *Consumer) Progress() (Start, Mark) {
	at := c.acks.Delivered()
	at.Stream = max(at.Stream, c.source.position()-1)
	return c.start, at
}

// Delivered reports whether a message has been delivered, or was passed.
func (c *Consumer) Delivered(seq uint64) bool { return seq <= c.acks.Delivered().Stream }

// LastDelivered returns the sequence of the last message that a watcher has delivered, or the one before its start. Unlike
// Progress, it does not count the messages that the filters have passed over.
func (c *Consumer) LastDelivered() uint64 { return c.acks.Delivered().Stream }

func (c *Consumer) Filters() []string { return c.source.cursor.filters }
func (c *Consumer) IsPull() bool      { return c.cfg.DeliverSubject == "" }
func (c *Consumer) Pending() uint64   { return c.source.pending() }

// Stored tells of a new message of the stream whose subject matches a filter, and returns whether
// a turn would do something about it.
func (c *Consumer) Stored(seq uint64) (wake bool) {
	c.source.stored(seq)
	return c.wanted()
}

// Removed reports a message that is gone, and returns whether a turn has something to do. See Cursor.Removed; Settle ends
// the change.
func (c *Consumer) Removed(r storage.Reader, seq uint64, subject string) (wake bool) {
	c.source.removed(r, seq, subject)
	if c.cfg.AckPolicy == api.AckNone {
		return false
	}
	if u, ok := c.acks.pending.Get(seq); ok {
		c.deleted = append(c.deleted, Advisory{
			Kind: AdvisoryTerminated, StreamSeq: seq, ConsumerSeq: u.consumer, Count: u.count, Reason: "Unacknowledged message was deleted",
		})
	}
	return c.acks.Forget(seq)
}

func (c *Consumer) Settle() { c.source.cursor.Settle() }

// Recount recomputes everything that depends on the stream's messages.
func (c *Consumer) Recount(r storage.Reader) { c.source.replaced(r) }

// wanted reports whether there is somebody to deliver to.
func (c *Consumer) wanted() bool { return c.bound || c.pulls.len() > 0 }

// HasClient reports whether a pull request is waiting, or the deliver subject has a subscriber right now.
func (c *Consumer) HasClient(binds func(subject, queue string) bool) bool {
	return c.pulls.len() > 0 || !c.IsPull() && binds(c.deliverTo, c.cfg.DeliverGroup)
}

// Run does what is to be done now: deliver, redeliver, send heartbeats, expire requests. It
// returns whether it stopped because the turn was full rather than because nothing was left.
//
// Once the stream could not be read the consumer says nothing any more: that nothing is there, or how
// much is left, may be wrong.
func (c *Consumer) Run(t *Turn) (more bool) {
	if t.Err = c.source.readable(t); t.Err != nil {
		return false
	}
	more = c.run(t)
	c.source.seekFeed(t.Reader) // The position must not leave the window before the next pending change does.
	if err := c.source.readable(t); err != nil {
		t.silence(err)
		return false
	}
	c.source.settle(t.Reader, t.Now)
	t.Gap = c.source.takeGap()
	return more
}

func (c *Consumer) run(t *Turn) (more bool) {
	c.peeked = false
	if c.Packed() && !c.cfg.HeadersOnly { // An update has asked for the values.
		c.source.thaw(t.Reader)
	}
	c.source.settle(t.Reader, t.Now)
	c.resume(t)
	c.sweep(t)
	c.acks.pruneWithheld(t.Reader, t.Now)
	for _, a := range c.deleted {
		t.advise(a)
	}
	if c.deleted = nil; c.updated {
		c.updated, c.lastAsked, c.unbound = false, t.Now, t.Now
	}
	if c.IsPull() {
		had := c.pulls.len() > 0
		c.expirePulls(t)
		c.pins.expire(t)
		if had {
			c.lastAsked = t.Now
		}
	} else {
		c.bind(t)
	}
	if !c.wanted() {
		return false
	}
	if !c.paused(t.Now) {
		if c.IsPull() {
			c.servePulls(t)
		} else {
			c.servePush(t)
		}
	}
	c.peeked, c.next = false, delivery{} // The message would keep the buffer of its whole batch alive.
	if t.BytesMax == 0 {
		c.beatBlocked(t)
		return false
	}
	if t.room() {
		c.source.skipTo(t.Reader.State().LastSeq)
		c.beat(t)
		return false
	}
	return true
}

// sweep gives up the messages whose last ack wait has ended. The inactive threshold counts from then.
func (c *Consumer) sweep(t *Turn) {
	c.acks.sweep(t.Now, func(seq uint64, count int) {
		c.lastAsked = t.Now
		t.advise(Advisory{Kind: AdvisoryMaxDeliver, StreamSeq: seq, Count: count})
	})
}

// peek finds the message to send next: one to be sent again if any is due, else the next of the
// stream.
func (c *Consumer) peek(t *Turn) (*delivery, bool) {
	if c.peeked {
		return &c.next, true
	}
	c.peeked = c.again(t) || t.Err == nil && !c.acks.Full() && t.Now >= c.notBefore && c.fresh(t) && c.replayDue(t.Now)
	return &c.next, c.peeked
}

// again finds a message that is to be sent once more.
func (c *Consumer) again(t *Turn) bool {
	for {
		seq, ok := c.acks.Due(t.Now, func(seq uint64, count int) {
			t.advise(Advisory{Kind: AdvisoryMaxDeliver, StreamSeq: seq, Count: count})
		})
		if !ok {
			return false
		}
		msg, err := t.load(t.Reader, seq)
		switch {
		case err == nil:
			c.next = delivery{msg: msg, again: true}
			return true
		case errors.Is(err, storage.ErrNotFound):
			c.acks.Forget(seq)
		default:
			t.Err = err
			return false
		}
	}
}

// fresh finds the next message of the stream.
func (c *Consumer) fresh(t *Turn) bool {
	c.next.again = false
	return c.source.find(t, &c.next.msg)
}

// replayDue holds a message back that is replayed at its original rate and not due yet.
func (c *Consumer) replayDue(now int64) bool {
	if c.next.msg.Seq > c.replay || c.prevTime == 0 {
		return true
	}
	due := c.acks.Delivered().Active + c.next.msg.Time - c.prevTime
	if due > now {
		c.notBefore = due
		return false
	}
	return true
}

// send delivers a message and returns its size as flow control and byte limits count it.
func (c *Consumer) send(d *delivery, to, queue, pin string, t *Turn) int {
	m := &d.msg
	if !d.again {
		c.source.advance(m.Seq)
		c.prevTime = m.Time
	}
	seq, count := c.acks.Deliver(m.Seq, t.Now)
	c.peeked = false
	o := Out{To: to, Queue: queue, Subject: m.Subject, Header: m.Header, Data: m.Data}
	o.Reply = t.replies.encode(c.ackPrefix, m, count, seq, c.source.pending())
	if c.cfg.HeadersOnly {
		o.Header, o.Data = c.headerOnly(m), nil
	}
	if c.deadlines {
		o.Header = header.WithDeadline(o.Header, m.Time, m.Expires)
	}
	if pin != "" {
		o.Header = header.Add(o.Header, "Nats-Pin-Id", pin)
	}
	t.message(o)
	size := len(o.Subject) + len(o.Reply) + len(o.Header) + len(o.Data)
	c.limitRate(size, t.Now)
	if f := c.source.first; f != nil {
		f.count(size, t.Now)
	}
	return size
}

// size is what send would return, as far as it is known beforehand.
func (c *Consumer) size(d *delivery, t *Turn) int {
	m := &d.msg
	size := len(m.Subject) + len(m.Header) + len(m.Data)
	if c.cfg.HeadersOnly {
		size = len(m.Subject) + len(c.headerOnly(m))
	}
	return size + len(t.replies.encode(c.ackPrefix, m, c.acks.Count(m.Seq)+1, c.acks.Delivered().Consumer+1, c.source.pending()))
}

// limitRate puts the next delivery off so that no more than the configured bits a second pass,
// up to an eighth of a second's worth at once.
func (c *Consumer) limitRate(size int, now int64) {
	if c.cfg.RateLimit == 0 {
		return
	}
	const burst = int64(time.Second / 8)
	cost := int64(float64(size) * 8 * float64(time.Second) / float64(c.cfg.RateLimit))
	c.notBefore = max(c.notBefore, now-burst) + cost
}

// Deadline is when Run has to be called at the latest even if nothing happens, 0: never.
func (c *Consumer) Deadline() int64 {
	d := c.expiry()
	if d == 0 && c.IsPull() && c.cfg.InactiveThreshold > 0 {
		d = c.lastAsked + int64(c.cfg.InactiveThreshold) // To see whether those who wait are still there.
	}
	// Times up to the last sweep are left out: what was due then waits for a client, not for a timer.
	if c.wanted() || c.cfg.MaxDeliver > 0 {
		d = earlier(d, c.acks.nextSweep())
	}
	if c.paused(0) {
		d = earlier(d, api.Nanos(*c.cfg.PauseUntil))
	} else if c.wanted() && c.source.pending() > 0 && c.notBefore > c.acks.swept {
		d = earlier(d, c.notBefore)
	}
	if f := c.source.first; f != nil {
		d = earlier(d, f.expiry)
	}
	if c.IsPull() {
		return earlier(earlier(d, c.pulls.deadline()), c.pins.deadline)
	}
	if c.bound {
		d = earlier(d, c.heartbeat)
	}
	return d
}

// pullGrace extends the inactive threshold of a durable pull consumer, because the client counts it from the confirmation
// of its last acknowledgement, which waits for a commit. nats-server adds between 100 ms and a second.
const pullGrace = 250 * time.Millisecond

// Expired reports whether nobody has used the consumer for so long that it is to be deleted.
func (c *Consumer) Expired(now int64) bool {
	at := c.expiry()
	return at != 0 && at <= now
}

func (c *Consumer) expiry() int64 {
	if c.cfg.InactiveThreshold <= 0 || c.wanted() {
		return 0
	}
	if c.IsPull() {
		at := max(c.lastAsked, c.acks.lastDue()) + int64(c.cfg.InactiveThreshold) // A worker is active until its ack wait ends.
		if c.cfg.Durable != "" {
			at += int64(pullGrace)
		}
		return at
	}
	return c.unbound + int64(c.cfg.InactiveThreshold)
}

// paused reports whether delivery is suspended.
func (c *Consumer) paused(now int64) bool {
	return c.cfg.PauseUntil != nil && api.Nanos(*c.cfg.PauseUntil) > now
}

// resume ends a pause whose time is over.
func (c *Consumer) resume(t *Turn) {
	was := c.pausing
	if c.pausing = c.paused(t.Now); c.pausing || c.cfg.PauseUntil == nil {
		return
	}
	if was {
		t.advise(Advisory{Kind: AdvisoryResumed, PausedUntil: c.cfg.PauseUntil})
	}
	c.cfg.PauseUntil = nil
}

// Bind looks whether the deliver subject has interest, without delivering anything yet.
func (c *Consumer) Bind(t *Turn) {
	if !c.IsPull() {
		c.bind(t)
	}
}

// AwaitsFlow reports whether a flow control request is open.
func (c *Consumer) AwaitsFlow() bool { return c.flow.reply != "" }

// TakeJournal returns the changes of the acknowledgements since the last call, to be replicated.
func (c *Consumer) TakeJournal() []byte { return c.acks.TakeJournal() }

// Pause suspends delivery until a time; nil resumes it.
func (c *Consumer) Pause(until *time.Time) { c.cfg.PauseUntil = until }

// Update changes the configuration, which has been held against the present one.
func (c *Consumer) Update(r storage.Reader, cfg api.ConsumerConfig) {
	review := c.acks.withheld != nil || !slices.Equal(Filters(&cfg), c.Filters())
	// Reinstate first, because the new rule applies to withheld messages too.
	c.acks.reinstate()
	c.acks.changeRule(ruleOf(&cfg), cfg.DeliverSubject != c.cfg.DeliverSubject) // The old subscriber will not acknowledge.
	if review {
		c.acks.review(r, Filters(&cfg))
	}
	c.cfg, c.deliverTo, c.updated = cfg, cfg.DeliverAddress(), true
	c.source.setFilters(r, Filters(&cfg))
	if c.events != nil && review {
		c.source.feed.incomplete = true
	}
	c.bound = false // The deliver subject may be another one; the next turn looks.
	c.pulls.max, c.groups = cfg.MaxWaiting, nil
}

// ResetPoint is where a reset to a sequence leads, 0 standing for the floor of acknowledgements. A
// sequence may be given only where the consumer could have started there.
func (c *Consumer) ResetPoint(r storage.Reader, seq uint64) (uint64, *api.Error) {
	if seq == 0 {
		return c.acks.Floor().Stream + 1, nil
	}
	switch c.cfg.DeliverPolicy {
	case api.DeliverAll:
	case api.DeliverByStartSequence:
		if seq < c.cfg.OptStartSeq {
			return 0, api.ErrInvalidReset.With("below start seq")
		}
	case api.DeliverByStartTime:
		if seq < r.SeqAtTime(api.Nanos(*c.cfg.OptStartTime)) {
			return 0, api.ErrInvalidReset.With("below start time")
		}
	default:
		return 0, api.ErrInvalidReset.With("not allowed")
	}
	return seq, nil
}

// Reset starts over at a stream sequence.
func (c *Consumer) Reset(r storage.Reader, seq uint64) {
	c.acks.Reset(seq)
	c.receipt = receipt{watched: c.receipt.watched}
	c.source.reset(r, seq, c.start.Snap)
	c.flow.renew()
}

// Release lets go of what the consumer holds. It is not used any more.
func (c *Consumer) Release() { c.source.release() }

// Info describes the consumer as of now.
func (c *Consumer) Info(now int64) *api.ConsumerInfo {
	i := &api.ConsumerInfo{
		Stream: c.stream, Name: c.name, Config: c.cfg,
		Created:        time.Unix(0, c.created).UTC(),
		Delivered:      c.acks.Delivered().info(),
		AckFloor:       c.acks.Floor().info(),
		NumAckPending:  c.acks.Outstanding(),
		NumRedelivered: c.acks.Redelivered(),
		NumWaiting:     c.pulls.len(),
		NumPending:     c.source.pending(),
		NumSkips:       c.source.skips(),
		PushBound:      c.bound,
		TimeStamp:      time.Unix(0, now).UTC(),
		PriorityGroups: c.pins.describe(&c.cfg),
	}
	if c.paused(now) {
		i.Paused = true
		i.PauseRemaining = time.Duration(api.Nanos(*c.cfg.PauseUntil) - now)
	}
	return i
}

func (m Mark) info() api.SequenceInfo {
	s := api.SequenceInfo{Consumer: m.Consumer, Stream: m.Stream}
	if m.Active != 0 {
		at := time.Unix(0, m.Active).UTC()
		s.Last = &at
	}
	return s
}
