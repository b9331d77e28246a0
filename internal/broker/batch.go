package broker

import (
	"math/rand/v2"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// nestingMax bounds how deep publishing from within an internal subscription may go. It is far
// above any honest use and ends a circle of imports.
const nestingMax = 16

// Batch collects the clients that were sent something, so that each is flushed once by the loop
// that owns the batch and not once per message. It also owns the scratch memory of routing. The
// zero value is ready; it belongs to one goroutine.
type Batch struct {
	// MayBlock is set if the publishing goroutine serves only one client, so that WorkQueue.Add may block it.
	MayBlock bool

	clients []*Client
	frames  []*frame
	depth   int
	backlog int
	bytes   int // added to clients since the last Flush

	routed []func(sole bool) // see AfterRouting

	deferred Deferred // see Defer

	throttle throttle // see WorkQueue

	escaper *escaper // nil until a client needs it
	fanOut  fanOut

	lookups uint64 // since the last Flush, which keeps the shared counter off the path of each message
	broker  *Broker
}

// frame is the scratch memory of one routing; internal subscriptions may publish in turn, so there
// is one per depth.
type frame struct {
	found    subject.Result[*Sub]
	far      copies
	msg      Msg
	delivery delivery
	taken    int // the number of subscriptions that received the message; 0 if they were not counted
}

// Flush writes what the collected clients were sent to their sockets, in this goroutine and
// without blocking. What a socket does not take is left to the writer of its connection.
func (o *Batch) Flush() {
	o.Defer(nil)
	if o.lookups > 0 {
		o.broker.counters.lookups.Add(o.lookups)
		o.lookups = 0
	}
	if o.escaper != nil {
		o.escaper.release()
		o.escaper = nil
	}
	o.backlog, o.bytes = 0, 0
	for i, c := range o.clients {
		o.clients[i] = nil
		o.backlog = max(o.backlog, c.flush(o))
	}
	o.clients = o.clients[:0]
}

// batchBytesMax is the output at which FlushIfLarge flushes.
const batchBytesMax = 1 << 20

// FlushIfLarge bounds the memory of a batch whose messages may each go to thousands of clients.
func (o *Batch) FlushIfLarge() {
	if o.bytes > batchBytesMax {
		o.Flush()
	}
}

// Deferred is work that an internal subscription collects from consecutive messages, because it is cheaper done together.
type Deferred interface {
	// Start runs on the batch's goroutine, and must not block or use the batch.
	Start()
}

// Defer makes the next Flush start d. A batch holds only one Deferred, so an earlier one is started now.
func (o *Batch) Defer(d Deferred) {
	earlier := o.deferred
	if o.deferred = d; earlier != nil {
		earlier.Start()
	}
}

// Deferred returns the work that has not been started yet, or nil.
func (o *Batch) Deferred() Deferred { return o.deferred }

// Backlog is the largest number of bytes that the last Flush left unsent at any one client. A loop
// that delivers much should pause while it is high, lest the client be cut off as too slow.
func (o *Batch) Backlog() int { return o.backlog }

// AfterRouting calls fn after the current message has been offered to all subscriptions, including those that it
// reaches through imports. sole is true if the caller's subscription was the only recipient. The message stays valid
// until fn returns. Only the callback of an internal subscription may call AfterRouting.
func (o *Batch) AfterRouting(fn func(sole bool)) { o.routed = append(o.routed, fn) }

func (o *Batch) finishRouting(delivered int) {
	fns := o.routed
	o.routed = nil
	for _, fn := range fns {
		fn(delivered == 1 && len(fns) == 1)
	}
}

func (o *Batch) push() *frame {
	if o.depth == len(o.frames) {
		o.frames = append(o.frames, new(frame))
	}
	f := o.frames[o.depth]
	o.depth++
	return f
}

func (o *Batch) pop(f *frame) {
	if len(o.routed) > 0 && o.depth == 1 {
		o.finishRouting(f.taken)
	}
	o.fanOut.reset()
	f.msg, f.delivery, f.taken = Msg{}, delivery{}, 0
	o.depth--
}

// route sends m to the subscriptions matching `to`, see Account.Deliver, and returns how many took
// it. from is the publishing client, if any. With borrowed set the strings of m lie in a read
// buffer and are copied before an internal subscription sees them.
func (o *Batch) route(a *Account, from *Client, to, queue string, m Msg, borrowed bool) (delivered int) {
	if o.depth == nestingMax || subject.HasEmptyToken(to) {
		return 0
	}
	f := o.push()
	defer o.pop(f)
	o.lookups, o.broker = o.lookups+1, a.broker
	a.subs.Match(to, &f.found)
	if f.found.Empty() {
		return 0
	}
	f.msg = m
	f.msg.Account, f.msg.Client, f.msg.Out = a, from, o
	d := &f.delivery
	*d = delivery{batch: o, msg: &f.msg, from: from, to: to, borrowed: borrowed, plain: f.found.Plain}
	if queue == "" {
		delivered = d.sendPlain(f.found.Plain) + f.far.plan(d, f.found.Plain)
	}
	for _, g := range f.found.Groups {
		if (queue == "" || queue == g.Name) && (d.sendOne(g.Members) || f.far.planOne(d, g.Name, g.Members)) {
			delivered++
		}
	}
	f.far.forward(d)
	f.taken = delivered
	return delivered
}

// delivery is one message on its way to several subscriptions.
type delivery struct {
	batch    *Batch
	msg      *Msg
	from     *Client
	to       string // What was matched; the message may bear another subject.
	borrowed bool
	arrived  bool // From another server, which has given it to its own internal subscriptions,
	serves   bool // unless it has left that to this one.
	plain    [][]*Sub
	as       string // The subject that a shadow is subscribed to, for traces.
}

// goesFar reports whether another server had subscribed when the message was matched. That may have changed since.
func (d *delivery) goesFar() bool { return anyRemote(d.plain) }

func (d *delivery) sendPlain(lists [][]*Sub) (delivered int) {
	for _, list := range lists {
		for _, s := range list {
			if d.send(s) {
				delivered++
			}
		}
	}
	return delivered
}

// sendOne sends to one member of a queue group, chosen at random among those that take it.
func (d *delivery) sendOne(members []*Sub) bool {
	first := 0
	if len(members) > 1 {
		first = rand.IntN(len(members))
	}
	for i := range members {
		if d.send(members[(first+i)%len(members)]) {
			return true
		}
	}
	return false
}

// send gives the message to a subscription of this server and reports whether it took it.
func (d *delivery) send(s *Sub) bool {
	if d.msg.reach != ReachAll && !d.msg.reach.includes(s) {
		return false
	}
	if d.msg.Trace != nil {
		return d.sendTraced(s)
	}
	return d.sendNow(s)
}

func (d *delivery) sendNow(s *Sub) bool {
	if s.client != nil {
		return s.client.deliver(d, s)
	}
	if s.closed.Load() || s.remote != nil || d.arrived && !d.serves && !s.announced() {
		return false
	}
	if s.relay != nil {
		return s.relay(d)
	}
	d.own()
	sent := *d.msg // A callback that publishes or scribbles must not change what the next one sees.
	if d.msg.Reply = d.msg.answerTo; sent.foreign && sent.Reply != "" {
		d.msg.Reply = Address(sent.Reply, ReachClients)
	}
	d.msg.Subject, d.msg.Bears = d.to, d.msg.Subject
	s.call(d.msg)
	*d.msg = sent
	return true
}

// call runs an internal subscription. It runs on the goroutine of any publisher, so its panic must fail only the message.
func (s *Sub) call(m *Msg) {
	defer panics.Contain(s.account.broker.Logger, "internal subscription")
	s.fn(m)
}

// replyAddress is the reply subject with who may get an answer. It may be borrowed.
func (d *delivery) replyAddress() string {
	switch {
	case d.msg.answerTo != "":
		return d.msg.answerTo
	case d.borrowed && d.msg.Reply != "": // Only a client borrows, and nobody has judged its reply subject yet.
		return Address(d.msg.Reply, d.from.reachOfReply(d.msg.Reply, d.msg.openReply))
	}
	return d.msg.Reply
}

// own replaces borrowed strings by one copy that holds all, and finds out who may get an answer.
func (d *delivery) own() {
	m := d.msg
	if !d.borrowed {
		m.answerTo = d.replyAddress()
		return
	}
	d.borrowed = false
	var all string
	if m.Reply == "" {
		all = strings.Clone(m.Subject) // Concatenation with "" does not copy.
	} else if r := d.from.reachOfReply(m.Reply, m.openReply); r == ReachAll {
		all = m.Subject + m.Reply
	} else {
		all = m.Subject + m.Reply + " " + string(r)
	}
	n := len(m.Subject)
	m.Subject, m.Reply, m.answerTo = all[:n], all[n:n+len(m.Reply)], all[n:]
	d.to = m.Subject // Only a client's own publish borrows, and it goes where it says.
}
