package delivery

import (
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Consumer is a consumer that this server delivers for: its machine with a lock, a place in the run
// queue, and subscriptions. It follows the stream as an observer.
//
// Locks are taken in the order stream, consumer; nothing is sent while either is held.
type Consumer struct {
	task
	set     *Set
	source  *stream.Stream // of the local replica, which the consumer follows
	name    string
	created int64
	watches bool // it sends what is stored and expects nothing back, as the watchers of buckets do

	replicated bool   // its state is, see journal
	term       uint64 // of a replicated one: in which the local replica leads; it ends with that

	mu      sync.Mutex
	machine *consumer.Consumer
	closed  bool
	held    bool // nothing is delivered before its creation is answered
	journal journal
	subs    []*broker.Sub
	flowSub *broker.Sub
	unwatch func()
	puller  puller

	// The rest belongs to the worker that runs the consumer.
	pause       time.Duration // how long it last waited for a slow client
	pausedUntil int64
}

// retryAfter is how long a journal waits that found no leader.
const retryAfter = 200 * time.Millisecond

// journal is what happened to a replicated consumer and is not in the stream's log yet. One piece
// is under way at a time; what happens meanwhile gathers for the next.
type journal struct {
	next     []byte
	replies  []string // to be answered once next is applied
	sent     []byte
	answers  []string // to be answered once sent is applied
	underway bool
	// broken: what became of a piece is not known, so that the machine may be ahead of the log by what is
	// in no piece any more. Nothing may follow, and nothing be answered: the consumer is about to be replaced.
	broken bool
}

// Changed implements stream.Observer.
func (c *Consumer) Changed(r storage.Reader, events []stream.Event) {
	wake := false
	c.mu.Lock()
	for _, e := range events {
		switch {
		case e.Removed:
			wake = c.machine.Removed(r, e.Seq, e.Subject) || wake
		case e.Withdrawn:
			c.machine.Withdrawn(e.Seq, e.PurgedBy)
		default:
			wake = c.machine.Stored(e.Seq) || wake
		}
	}
	c.machine.Settle()
	c.mu.Unlock()
	if wake && c.state.Load() != taskQueued {
		c.set.wakeLater(c)
	}
}

// FollowsPurges implements stream.PurgeObserver. A watcher has no ack floor to move.
func (c *Consumer) FollowsPurges() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.replicated || c.machine.Config().AckPolicy != api.AckNone
}

// Purged implements stream.PurgeObserver.
func (c *Consumer) Purged(r storage.Reader, filter string) {
	c.mu.Lock()
	c.machine.Purged(r, filter)
	c.mu.Unlock()
	c.set.wakeLater(c)
}

// Replaced implements stream.Observer.
func (c *Consumer) Replaced(r storage.Reader) {
	c.mu.Lock()
	c.machine.Recount(r)
	c.mu.Unlock()
	c.set.wakeLater(c)
}

// release ends the time in which the consumer is held.
func (c *Consumer) release() {
	c.mu.Lock()
	c.held = false
	c.mu.Unlock()
	c.wake()
}

func (c *Consumer) wake() { c.set.sched.wake(c) }

// run is one turn: choose and load a batch of messages in one view of the stream, then send them.
func (c *Consumer) run(w *worker) (again bool) {
	now := c.set.sched.clock.now()
	if now < c.pausedUntil {
		c.set.sched.wakeAt(c, c.pausedUntil)
		return false
	}
	t := &w.turn
	t.Reset(now)
	t.Interest, t.Load = c.set.interest, c.set.load
	w.consumer, w.result = c, turnResult{}
	_ = c.source.View(w.view) // The consumer has asked already.
	did := w.result
	w.consumer, t.Reader = nil, nil
	if did.askFlow {
		c.listenForFlow()
	}
	if t.Gap != (consumer.Gap{}) {
		c.set.reportSkip(&w.out, c.name, t.Gap)
	}
	c.send(&w.out, t)
	if t.Messages() > 0 {
		c.trackDelivery()
	}
	c.propose()
	switch {
	case t.Err != nil:
		c.set.svc.opts.Logger.Error(fmt.Sprintf("consumer %s > %s: %v", c.set.group.Name(), c.name, t.Err))
		did.deadline = now + int64(time.Second)
	case did.expired:
		c.set.expire(c)
		return false
	case did.more || t.Bytes() > turnBytesMax/4:
		if c.slow(w, now) {
			return false
		}
	}
	if did.deadline != 0 && !did.more {
		c.set.sched.wakeAt(c, did.deadline)
	}
	return did.more
}

// turnResult is what came out of a consumer's turn besides messages.
type turnResult struct {
	more     bool  // the turn was full
	expired  bool  // nobody has used the consumer for too long
	askFlow  bool  // the first flow control request is among the messages
	deadline int64 // when the next turn is due at the latest
}

// act lets the machine act. The stream does not change meanwhile.
func (c *Consumer) act(t *consumer.Turn) (d turnResult) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.held || c.journal.broken {
		return d
	}
	d.more = c.machine.Run(t)
	d.expired = c.machine.Expired(t.Now)
	d.deadline = c.machine.Deadline()
	d.askFlow = c.machine.AwaitsFlow() && c.flowSub == nil
	if c.source.Err() == nil {
		c.collect()
	}
	return d
}

// send delivers what a turn wants sent.
func (c *Consumer) send(out *broker.Batch, t *consumer.Turn) {
	a := c.set.account
	for i := range t.Out {
		if o := &t.Out[i]; o.Advisory != nil {
			c.set.advise(out, c.name, o.Advisory)
		} else {
			a.Deliver(out, o.To, o.Queue, o.Subject, o.Reply, o.Header, o.Data)
		}
	}
}

// slow flushes and reports whether the consumer has to wait for a client that does not keep up.
func (c *Consumer) slow(w *worker, now int64) bool {
	w.out.Flush()
	if w.out.Backlog() < backlogMax {
		c.pause = 0
		return false
	}
	c.pause = min(max(2*c.pause, pauseMin), pauseMax)
	c.pausedUntil = now + int64(c.pause)
	c.set.sched.wakeAt(c, c.pausedUntil)
	return true
}

// collect moves what the machine has journaled into the journal. c.mu is held.
func (c *Consumer) collect() {
	if !c.replicated {
		return
	}
	j := c.machine.TakeJournal()
	if c.journal.next == nil {
		c.journal.next = j
	} else {
		c.journal.next = append(c.journal.next, j...)
	}
}

// propose puts the journal on its way through the stream's log, if there is something in it and
// nothing under way. It is good in the term of this consumer only: the next leader begins from what the log has then, behind
// which nothing of this consumer must come.
func (c *Consumer) propose() {
	if !c.replicated || c.set.group.Term() != c.term {
		return
	}
	c.mu.Lock()
	j := &c.journal
	if c.closed || j.broken || j.underway || len(j.next) == 0 {
		c.mu.Unlock()
		return
	}
	j.sent, j.answers, j.next, j.replies = j.next, j.replies, nil, nil
	j.underway = true
	command := append([]byte{byte(stream.KindConsumerState)}, consumer.EncodeState(c.name, c.created, j.sent)...)
	c.mu.Unlock()
	c.set.group.ProposeIn(c.term, command, cluster.WaiterFunc(c.proposed))
}

// proposed hears what became of a piece of the journal. It runs on the replica's owner.
func (c *Consumer) proposed(result any, err error) {
	if r, ok := result.(*stream.Result); err == nil && ok && r.Err != nil {
		err = r.Err // The log has gone on without this consumer.
	}
	c.mu.Lock()
	j := &c.journal
	sent, answers := j.sent, j.answers
	j.sent, j.answers, j.underway = nil, nil, false
	if errors.Is(err, cluster.ErrUnavailable) {
		// Certainly not in the log: it goes first next time.
		j.next = append(sent, j.next...)
		j.replies = append(answers, j.replies...)
		answers = nil
	} else {
		j.broken = err != nil
	}
	more := len(j.next) > 0
	c.mu.Unlock()
	switch {
	case errors.Is(err, cluster.ErrUnavailable):
		c.set.sched.wakeAt(c, c.set.sched.clock.in(retryAfter)) // Unless another leads by then.
	case err != nil:
		// The log may have it or not: only the log knows where the consumer is now.
		c.set.sched.do(func(*worker) { c.set.restart() })
	default:
		if len(answers) > 0 {
			c.set.sched.do(func(w *worker) {
				for _, reply := range answers {
					c.set.account.Publish(&w.out, reply, "", nil, nil)
				}
			})
		}
		if more {
			c.propose()
		}
	}
}

// subscribe makes the subscriptions that the consumer needs.
func (c *Consumer) subscribe() {
	cfg, a := c.machine.Config(), c.set.account
	own := c.set.group.Name() + "." + c.name
	var subs []*broker.Sub
	var unwatch func()
	// A push consumer refuses pull requests. Watchers are too many to spend a subscription on that.
	if cfg.DeliverSubject == "" || cfg.AckPolicy != api.AckNone || c.replicated {
		subs = append(subs, a.SubscribeWide("$JS.API.CONSUMER.MSG.NEXT."+own, "", c.onNext))
	}
	if cfg.DeliverSubject != "" {
		unwatch = a.WatchInterest(cfg.DeliverSubject, cfg.DeliverGroup, func(bool) { c.wake() })
	}
	if cfg.AckPolicy != api.AckNone {
		subs = append(subs, a.SubscribeWide("$JS.ACK."+own+".>", "", c.onAck))
	}
	c.mu.Lock()
	old, oldWatch := c.subs, c.unwatch
	c.subs, c.unwatch = subs, unwatch
	if c.closed {
		old, oldWatch = append(old, subs...), both(oldWatch, unwatch)
	}
	c.mu.Unlock()
	for _, s := range old {
		s.Close()
	}
	if oldWatch != nil {
		oldWatch()
	}
}

func both(a, b func()) func() {
	return func() {
		for _, fn := range []func(){a, b} {
			if fn != nil {
				fn()
			}
		}
	}
}

// listenForFlow subscribes to the answers to flow control requests. Most watchers never send one.
func (c *Consumer) listenForFlow() {
	sub := c.set.account.SubscribeWide("$JS.FC."+c.set.group.Name()+"."+c.name+".*", "", c.onFlow)
	c.mu.Lock()
	closed := c.closed
	c.flowSub = sub
	c.mu.Unlock()
	if closed {
		sub.Close()
	}
}

func (c *Consumer) onFlow(m *broker.Msg) {
	processed, _ := strconv.ParseUint(string(stream.HeaderValue(m.Header, "Nats-Last-Stream")), 10, 64)
	c.mu.Lock()
	wake := c.machine.FlowReply(m.Subject, processed, c.set.sched.clock.now())
	c.collect()
	c.mu.Unlock()
	c.propose()
	if wake {
		c.wake()
	}
}

// update changes the configuration of the consumer.
func (c *Consumer) update(cfg *api.ConsumerConfig) {
	c.mu.Lock()
	same := consumer.SameConfig(c.machine.Config(), cfg)
	c.mu.Unlock()
	if same {
		return
	}
	err := c.source.Observe(c, consumer.Filters(cfg), func(r storage.Reader) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.machine.Update(r, *cfg)
	})
	if err != nil {
		return // It says nothing any more, and its creator is notified.
	}
	c.mu.Lock()
	closed := c.closed
	c.mu.Unlock()
	if closed {
		c.source.Unobserve(c)
		return
	}
	c.subscribe()
	c.wake()
}

// end closes the consumer and tells those who wait for messages why, if status is not empty.
func (c *Consumer) end(out *broker.Batch, status string) {
	c.source.Unobserve(c)
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return
	}
	c.closed = true
	t := consumer.Turn{Now: c.set.sched.clock.now()}
	if status != "" {
		c.machine.EndPulls(&t, status)
	}
	c.machine.Release()
	subs, unwatch, flow := c.subs, c.unwatch, c.flowSub
	c.subs, c.unwatch, c.flowSub = nil, nil, nil
	c.mu.Unlock()
	for _, s := range subs {
		s.Close()
	}
	if flow != nil {
		flow.Close()
	}
	if unwatch != nil {
		unwatch()
	}
	c.set.sched.forget(c)
	c.send(out, &t)
}
