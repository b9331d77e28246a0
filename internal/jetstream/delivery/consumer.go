package delivery

import (
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Consumer runs one consumer on this server. It wraps the state machine with a lock, a scheduler task and
// subscriptions, and observes the stream.
//
// The lock order is busy, the stream's lock, mu. Nothing is sent while any of them is held.
type Consumer struct {
	task
	set          *Set
	source       *stream.Stream // the local replica
	name         string
	created      int64
	pushWatcher  bool // unreplicated push consumer without acknowledgements
	acknowledged bool // its ack policy is not none
	paced        bool // it reads a bucket without acknowledgements; see pace.go

	foreignMirror bool // see feedsForeignMirror

	binds func(subject, queue string) bool // reports whether a push consumer has a subscriber

	class   broker.Class // of its deliveries
	listing uint64       // the deliveries that are left of its listing; guarded by sending

	replicated bool   // its progress is recorded in the stream's log; see journal
	term       uint64 // the Raft term in which a replicated consumer started; it ends with that term

	failed  atomic.Bool // it has panicked; see contain
	doubted atomic.Bool // see doubtDeliveries

	sending sync.Mutex // held from the start of a turn until its messages are sent; precedes the other locks

	// See detach.go.
	busy     sync.Mutex  // held while the state machine reads the stream
	owed     atomic.Bool // a turn is due once busy is released
	detached atomic.Bool // changes go to backlog; it changes only under the stream's lock
	backlog  backlog

	mu       sync.Mutex
	machine  *consumer.Consumer
	removals *consumer.RemovalFeed // nil unless it asks for removal events
	closed   bool
	held     bool // its create request is not answered yet, so it must not deliver
	journal  journal
	subs     []*broker.Sub
	flowSub  *broker.Sub
	unwatch  func()
	puller   puller

	pullBytes   int64 // charged to the account for the waiting pull requests; guarded by mu
	configBytes int64 // charged to the account for the configuration; guarded by mu
	tracked     int   // messages included in set.tracking; guarded by mu
	throttled   bool  // it is listed in Service.throttled; guarded by mu

	restart restart       // guarded by mu
	claim   *broker.Claim // nil before its first large value; guarded by sending

	takenOver bool // it continues a watcher whose server was lost; guarded by mu
	progress  viewProgress

	view    *heldView // nil unless its frozen view is charged to the account; guarded by mu
	packing packing

	inCrowd bool // it is in Set.wakes.crowd; guarded by that lock

	// The remaining fields belong to the worker that runs the consumer.
	pause       time.Duration // how long it last waited for a slow client
	pausedUntil int64
	roomPause   time.Duration // how long it last waited for room in its client's connection
}

// Changed implements stream.Observer.
func (c *Consumer) Changed(r storage.Reader, events []stream.Event) {
	if c.detached.Load() {
		c.backlog.events = append(c.backlog.events, events...)
		return
	}
	wake, watcher := false, false
	c.locked(func() { wake, watcher = c.notify(r, events), c.pushWatcher })
	if wake && watcher {
		c.set.fanOut.changes.Add(1)
	}
	if wake && c.state.Load() != taskQueued {
		c.set.wakeLater(c)
	}
}

// notify passes the events of one change to the state machine, and reports whether it needs a turn. c.mu is held.
func (c *Consumer) notify(r storage.Reader, events []stream.Event) (wake bool) {
	for _, e := range events {
		switch {
		case e.Removed:
			wake = c.machine.Removed(r, e.Seq, e.Subject) || wake
			wake = e.Entry != 0 && c.machine.KeyRemoved(e.Entry, e.Visible) || wake
			wake = e.Dropped && c.machine.KeyDropped() || wake
		case e.Withdrawn:
			c.machine.Withdrawn(changelog.Withdrawal{Seq: e.Seq, PurgedBy: e.PurgedBy, Expiry: e.Expiry})
		default:
			wake = c.machine.Stored(e.Seq) || wake
		}
	}
	c.machine.Settle()
	return wake || c.removals != nil
}

// FollowsPurges implements stream.PurgeObserver. It reports whether the consumer must be notified of purges. An
// unreplicated consumer without acknowledgements, such as a KV watcher, has no ack floor for a purge to advance.
func (c *Consumer) FollowsPurges() bool { return c.replicated || c.acknowledged }

// Purged implements stream.PurgeObserver.
func (c *Consumer) Purged(r storage.Reader, filter string) {
	if c.detached.Load() {
		c.backlog.purges = append(c.backlog.purges, filter)
		return
	}
	c.locked(func() { c.machine.Purged(r, filter) })
	c.set.wakeLater(c)
}

// Replaced implements stream.Observer. It leaves the recount to the consumer's next turn.
func (c *Consumer) Replaced(storage.Reader) {
	b := &c.backlog
	*b = backlog{replaced: append(b.replaced, replacement{b.events, c.source.FreezeView()})}
	c.detached.Store(true)
	c.wake()
}

// release lets a held consumer deliver.
func (c *Consumer) release() {
	c.mu.Lock()
	c.held = false
	c.mu.Unlock()
	c.wake()
}

func (c *Consumer) wake() { c.set.sched.wake(c) }

// run gives the consumer one turn on a worker. It selects and loads a batch of messages from one consistent view of the
// stream, and then sends them.
func (c *Consumer) run(w *worker) (again bool) {
	defer c.contain()
	now := c.set.sched.clock.now()
	if now < c.pausedUntil {
		c.set.sched.wakeAt(c, c.pausedUntil)
		return false
	}
	t := &w.turn
	t.Reset(now)
	t.Load = c.set.load
	result := c.deliver(w)
	if t.Messages() > 0 {
		c.trackDelivery()
	}
	c.propose()
	switch {
	case errors.Is(t.Err, storage.ErrNotFound): // A message of the frozen view was erased during the turn.
		result.deadline = now + int64(pauseMax)
	case t.Err != nil:
		c.set.svc.opts.Logger.Error("Consumer cannot read its stream",
			"account", c.set.group.Account(), "stream", c.set.group.Name(), "consumer", c.name, "error", t.Err)
		result.deadline = now + int64(time.Second)
	case result.expired:
		c.set.expire(c)
		return false
	case result.blocked:
		c.roomPause = min(max(2*c.roomPause, pauseMin), pauseMax)
		c.set.sched.wakeAt(c, now+int64(c.roomPause))
	case result.more || t.Bytes() > turnBytesMax/4:
		c.roomPause = 0
		if c.backOff(w, now) {
			return false
		}
	}
	if result.deadline != 0 && !result.more {
		c.set.sched.wakeAt(c, result.deadline)
	}
	return result.more
}

// deliver runs the worker's turn and sends its messages.
func (c *Consumer) deliver(w *worker) turnResult {
	c.sending.Lock()
	defer c.sending.Unlock()
	defer c.releaseClaim()
	t := &w.turn
	w.consumer, w.result = c, turnResult{}
	c.turn(w)
	result := w.result
	w.consumer, t.Reader = nil, nil
	if result.askFlow {
		c.listenForFlow()
	}
	c.set.shareView(result.interrupted)
	if result.viewSent {
		c.set.svc.failover.updated(c) // A takeover need not plan the view any more.
	}
	if t.Gap != (consumer.Gap{}) {
		c.set.reportSkip(&w.out, c.name, t.Gap)
	}
	c.send(&w.out, t)
	return result
}

// SettledInfo is Info, but returns only once the messages that it counts as delivered are sent. If a reply overtook them,
// nats-py would take the bucket for empty. It must not be called during a delivery.
func (c *Consumer) SettledInfo() *api.ConsumerInfo {
	info := c.Info() // It can take long, and a turn on a shard must not wait for it.
	c.sending.Lock()
	defer c.sending.Unlock()
	return info
}

// turnResult is the outcome of one Consumer.run, apart from the messages to send.
type turnResult struct {
	more     bool  // the turn was full
	blocked  bool  // its client's connection has no room for the pending messages
	expired  bool  // the inactive threshold has passed
	askFlow  bool  // the first flow control request is among the messages
	deadline int64 // when the next turn is due at the latest

	interrupted *openView // its client may have missed deliveries
	viewSent    bool      // the last value of a large view is among the messages
}

// step runs the consumer's state machine for one turn. If briefOnly is set and the turn could take long, it does
// nothing and returns false.
func (c *Consumer) step(t *consumer.Turn, briefOnly bool) (d turnResult, done bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.held || c.journal.broken || c.failed.Load() {
		return d, true
	}
	if briefOnly && (!c.machine.Brief(t.Reader) || !c.removals.Brief()) {
		return d, false
	}
	if c.facesJump() {
		return turnResult{expired: true}, true
	}
	t.Interest = c.binds
	if c.machine.IsPull() {
		t.Interest = c.set.interest // Clients collect the replies to pull requests with a wildcard.
	}
	if c.doubted.Load() && c.doubt() {
		d.interrupted = c.progress.open
	}
	if c.acknowledged {
		c.limitTracked()
	}
	if c.packing.due {
		c.packListing(t)
	}
	t.BytesMax = c.turnBytes(t.Now)
	d.more = c.machine.Run(t)
	d.blocked = t.BytesMax == 0
	c.restart.sent += t.Bytes()
	if c.removals != nil {
		c.removals.Report(c.machine, t)
	}
	c.settleView()
	if c.view != nil && t.Messages() > 0 {
		c.view.active.Store(t.Now)
	}
	d.viewSent = c.progress.sending && !c.machine.InView()
	if d.viewSent {
		c.progress.sending = false
		c.settleProgress()
	}
	c.setThrottled(c.acknowledged && c.machine.Throttled())
	c.chargePulls(c.machine.PullMemory())
	d.expired = c.machine.Expired(t.Now)
	d.deadline = c.machine.Deadline()
	d.askFlow = c.machine.AwaitsFlow() && c.flowSub == nil
	if c.source.Err() == nil {
		c.collect()
	}
	return d, true
}

// send publishes the output of a turn.
func (c *Consumer) send(out *broker.Batch, t *consumer.Turn) {
	var series broker.Series
	for i := range t.Out {
		switch o := &t.Out[i]; {
		case o.Advisory != nil:
			c.set.advise(out, c.name, o.Advisory)
		case series.Reaches(o.To, o.Queue):
			series.Deliver(c.classOf(o), o.Subject, o.Reply, o.Header, o.Data)
		case i+1 < len(t.Out) && t.Out[i+1].To == o.To:
			series = c.set.account.SeriesTo(out, o.To, o.Queue)
			series.Deliver(c.classOf(o), o.Subject, o.Reply, o.Header, o.Data)
		default:
			c.set.account.DeliverAs(out, c.classOf(o), o.To, o.Queue, o.Subject, o.Reply, o.Header, o.Data)
		}
	}
}

// backOff flushes the output and reports whether the consumer must wait for a slow client.
func (c *Consumer) backOff(w *worker, now int64) bool {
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

// subscribe creates the consumer's subscriptions and closes its previous ones.
func (c *Consumer) subscribe() {
	cfg, a := c.machine.Config(), c.set.account
	own := c.set.group.Name() + "." + c.name
	var subs []*broker.Sub
	var unwatch func()
	// Pull consumers subscribe to pull requests. So do most push consumers, in order to reject such requests. KV
	// watchers do not, because there can be very many of them and each subscription has a cost.
	if cfg.DeliverSubject == "" || cfg.AckPolicy != api.AckNone || c.replicated {
		subs = append(subs, a.SubscribeWide(nextPrefix+own, "", c.onNext))
	}
	if cfg.DeliverSubject != "" {
		unwatch = a.WatchDeliveries(cfg.DeliverSubject, cfg.DeliverGroup, c.binds, func(bool) { c.wake() }, c.doubtDeliveries)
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

// listenForFlow subscribes to the client's flow control replies. Most watchers never need flow control, so the
// subscription is created on demand.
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
	if !c.usableBy(m) {
		return
	}
	processed, _ := strconv.ParseUint(string(header.Get(m.Header, "Nats-Last-Stream")), 10, 64)
	wake := false
	var settled *openView
	c.locked(func() {
		confirmed := c.machine.Receipt().Confirmed
		wake = c.machine.FlowReply(m.Subject, processed, c.set.sched.clock.now())
		if c.machine.Receipt().Confirmed != confirmed {
			settled = c.confirmView()
		}
		c.collect()
	})
	if settled != nil {
		c.set.tellPeers(watcherUpdate{Confirmed: settled})
	}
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
	err := c.frozen(true, consumer.Filters(cfg), func(r *stream.FrozenView) {
		c.locked(func() {
			c.machine.Update(r, *cfg)
			c.chargeConfig()
		})
	})
	if err != nil {
		return // Send nothing; the caller reports the stream's read error.
	}
	c.mu.Lock()
	closed := c.closed
	c.mu.Unlock()
	if closed {
		c.unobserve()
		return
	}
	c.subscribe()
	c.wake()
}

// end closes the consumer. A non-empty status is sent to its open pull requests.
func (c *Consumer) end(out *broker.Batch, status string) {
	c.unobserve()
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return
	}
	c.closed = true
	t := consumer.Turn{Now: c.set.sched.clock.now()}
	c.releaseMachine(&t, status)
	c.chargePulls(0)
	c.chargeConfig()
	c.releaseTracked()
	c.settleView()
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
	c.set.sched.cancelTimer(c)
	c.send(out, &t)
}

// releaseMachine ends the open pull requests and frees the state machine, even one that has failed. c.mu is held.
func (c *Consumer) releaseMachine(t *consumer.Turn, status string) {
	defer c.contain()
	defer c.machine.Release()
	if status != "" {
		c.machine.EndPulls(t, status)
	}
}
