package delivery

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Set holds the consumers of one stream that this server delivers for: the unreplicated ones that were created here,
// and the replicated ones while the local replica leads.
type Set struct {
	svc      *Service
	sched    *scheduler
	tenant   *tenant.Account
	group    Group
	host     Host
	account  *broker.Account
	interest func(subject, queue string) bool // account.Interest, for pull requests
	binds    func(subject, queue string) bool // account.Binds, for push consumers
	feeds    func(subject, queue string) bool // account.BindsOrStores

	mu     sync.Mutex
	all    map[string]*Consumer
	held   map[string]int // create requests that have not been answered, by name
	closed bool

	reserved map[string]int // create requests that count toward the limit, by name; guarded by mu

	lenObservers lenObservers

	reconciling sync.Mutex     // held while the consumers are reconciled with the registry
	term        uint64         // in which the local replica leads, as of the last reconciliation; 0: it does not lead
	source      *stream.Stream // the replica at the last reconciliation

	ahead       atomic.Bool   // a consumer may have made progress that is missing from the log
	reconciled  atomic.Uint64 // registry version at the last reconciliation
	limitLogged atomic.Int64  // when the consumer limit was last logged
	jumpLogged  atomic.Int64  // likewise, for refuseForeignMirror
	silent      atomic.Bool   // api.StreamConfig.RemovesSilently, as of the last call of Updated

	// wakes collects the consumers to wake after the stream has applied the current change. inline holds the first few
	// watchers, which run before the writer is acknowledged; see inlineMax.
	wakes struct {
		sync.Mutex
		list, spare []runner
		inline      []runner
		crowd       []runner // the current push watchers beyond those; see fanOut
	}

	fanOut   fanOut
	changes  bucketLog
	tracking tracking

	newestView *heldView // guarded by the mutex of its viewBudget

	// recent caches the newest messages, so that consumers that do not use the change log share one read of each
	// message.
	recent [recentMsgs]atomic.Pointer[recentMessage]
}

const recentMsgs = 128

func newSet(s *Service, g Group, a *broker.Account, h Host) *Set {
	t := s.opts.Tenants.Get(g.Account())
	return &Set{
		svc: s, sched: s.schedulers.Of(t), tenant: t, group: g, host: h, account: a, interest: a.Interest, binds: a.Binds,
		feeds: a.BindsOrStores,
		all:   make(map[string]*Consumer), held: make(map[string]int),
	}
}

// Updated is called when the stream's configuration or local replica may have changed. If the replica is gone, Updated
// ends the consumers, so that another server takes them over.
func (s *Set) Updated() {
	s.trackReplica()
	s.trackStrictResume()
	now, silent := s.group.Machine(), s.group.Config().RemovesSilently()
	becameSilent := s.silent.Swap(silent) != silent && silent
	for _, c := range s.List() {
		if c.source != now {
			s.remove(c, consumer.EndLeader)
		} else if s.watchesFormerOrigin(c) {
			s.remove(c, consumer.EndDeleted)
		} else if becameSilent && lacksFeed(c) {
			s.remove(c, consumer.EndOutdated)
		}
	}
	s.reconcileSoon()
}

// LeaderChanged is called when the local replica may have gained or lost leadership.
func (s *Set) LeaderChanged() { s.reconcileSoon() }

// Stop ends the stream's consumers and closes its change log. It is called when this server no longer serves the
// stream.
func (s *Set) Stop() {
	s.svc.forget(s.group)
	had := s.List()
	if s.group.Gone() {
		s.noteOrphans(had)
	}
	s.end(consumer.EndDeleted)
	s.changes.close()
	if s.group.Gone() {
		for _, c := range had {
			s.adviseAction(c.name, "DELETED", "delete")
		}
	}
}

// end removes all consumers and refuses new ones.
func (s *Set) end(status string) {
	for _, c := range s.close() {
		s.remove(c, status)
	}
}

// close refuses new consumers, and returns the existing ones.
func (s *Set) close() []*Consumer {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.lenObservers.notify()
	return s.List()
}

// Len returns the number of consumers on this server.
func (s *Set) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all)
}

// load reads a message that is known to be in the stream.
func (s *Set) load(r storage.Reader, seq uint64) (storage.Message, error) {
	slot := &s.recent[seq%recentMsgs]
	if m := slot.Load().message(); m != nil && m.Seq == seq {
		return *m, nil
	}
	m, err := r.Load(seq)
	if err == nil && m.Omitted == 0 && seq+recentMsgs > r.State().LastSeq {
		slot.Store(newRecent(m, s.svc.recent))
	}
	return m, err
}

// inlineMax is how many watchers are sent a change before the write is acknowledged. Some programs write a key and only
// then start to wait for the watcher to report it; they would miss a change that arrives just as the write returns.
// These watchers run on the goroutine that applies the Raft log. More of them would delay acks, and a lagging one could
// block that goroutine on a disk read.
const inlineMax = 4

func (s *Set) wakeLater(c *Consumer) {
	c.mu.Lock()
	inline := c.pushWatcher && c.machine.Pending() <= turnMsgsMax
	c.mu.Unlock()
	s.wakes.Lock()
	defer s.wakes.Unlock()
	switch {
	case !inline:
		s.wakes.list = append(s.wakes.list, c)
	case c.inCrowd, slices.Contains(s.wakes.inline, runner(c)):
	case len(s.wakes.inline) == inlineMax:
		c.inCrowd, s.wakes.crowd = true, append(s.wakes.crowd, c)
	default:
		s.wakes.inline = append(s.wakes.inline, c)
	}
}

// Applied wakes the consumers that a change of the stream affects. It is called before the change's writers are
// acknowledged.
func (s *Set) Applied() {
	s.trackReplica()
	s.wakes.Lock()
	if s.fanOut.hold(s.sched, s.wakes.inline, s.wakes.crowd) {
		clear(s.wakes.inline)
		s.wakes.inline = s.wakes.inline[:0]
	} else {
		s.wakes.list = append(s.wakes.list, s.wakes.crowd...)
	}
	for _, r := range s.wakes.crowd {
		r.(*Consumer).inCrowd = false
	}
	clear(s.wakes.crowd)
	s.wakes.crowd = s.wakes.crowd[:0]
	list := s.wakes.list
	s.wakes.list, s.wakes.spare = s.wakes.spare, nil
	var inline [inlineMax]runner
	n := copy(inline[:], s.wakes.inline)
	clear(s.wakes.inline)
	s.wakes.inline = s.wakes.inline[:0]
	s.wakes.Unlock()
	if n > 0 {
		s.sched.runNow(inline[:n])
	}
	if len(list) > 0 {
		s.sched.wakeAll(list)
		clear(list)
		s.wakes.Lock()
		s.wakes.spare = list[:0]
		s.wakes.Unlock()
	}
	if m := s.group.Machine(); m != nil && m.Consumers().Version() != s.reconciled.Load() {
		s.reconcileSoon()
	}
}

// Get returns the consumer with that name, or nil if it does not run on this server.
func (s *Set) Get(name string) *Consumer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[name]
}

// List returns the consumers ordered by name.
func (s *Set) List() []*Consumer { return sortedByName(s.unsorted()) }

// add registers a consumer unless its name is taken.
func (s *Set) add(c *Consumer) bool {
	defer s.lenObservers.notify()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.all[c.name] != nil {
		return false
	}
	s.all[c.name] = c
	c.mu.Lock()
	c.held = s.held[c.name] > 0
	c.chargeConfig()
	c.setTracked(c.machine.Tracked()) // The account's usage already includes the deliveries in the log.
	c.mu.Unlock()
	return true
}

// hold keeps the named consumer from delivering until each hold is matched by a release, so that the reply to its
// create request reaches the client first. The consumer need not exist yet.
func (s *Set) hold(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held[name]++
}

func (s *Set) release(name string) {
	s.mu.Lock()
	s.held[name]--
	done := s.held[name] == 0
	if done {
		delete(s.held, name)
	}
	c := s.all[name]
	s.mu.Unlock()
	if done && c != nil {
		c.release()
	}
}

// remove unregisters a consumer and ends it.
func (s *Set) remove(c *Consumer, status string) {
	s.mu.Lock()
	had := s.all[c.name] == c
	if had {
		delete(s.all, c.name)
	}
	s.mu.Unlock()
	if had {
		s.lenObservers.notify()
		var out broker.Batch
		c.endView(false)
		c.end(&out, c.endStatus(status))
		s.svc.failover.removed(c, status)
		out.Flush()
	}
}

// expire deletes a consumer that has exceeded its inactive threshold.
func (s *Set) expire(c *Consumer) {
	if !c.replicated {
		c.endView(true)
		s.remove(c, "")
		s.adviseAction(c.name, "DELETED", "delete")
		return
	}
	s.proposeGone(c)
	s.sched.wakeAt(c, s.sched.clock.in(5*time.Second)) // Retry if the proposal fails.
}

// begin creates a consumer's state machine and adds the consumer to the set. create reads a *stream.FrozenView, and the
// consumer observes the stream from that state on, so it misses no change. begin returns false if the name is taken or
// the stream cannot be read.
func (s *Set) begin(c *Consumer, cfg *api.ConsumerConfig, create func(storage.Reader) *consumer.Consumer) bool {
	defer c.contain() // The stream's other consumers must still start.
	if s.Get(c.name) != nil {
		return false
	}
	c.acknowledged, c.foreignMirror = cfg.AckPolicy != api.AckNone, feedsForeignMirror(cfg)
	c.paced = !c.acknowledged && strings.HasPrefix(s.group.Name(), "KV_")
	if c.paced {
		c.class = watcherClass(cfg)
	}
	c.binds = s.binds
	if !cfg.FlowControl { // A stream cannot answer flow control, so a consumer with it waits for a client.
		c.binds = s.feeds
	}
	c.held = true // Until it is added.
	added := false
	defer func() {
		if !added {
			c.unobserve()
			if c.machine != nil {
				c.machine.Release()
			}
		}
	}()
	start := func(r *stream.FrozenView) {
		c.machine = create(r)
		if c.class != broker.ClassDirect && isListing(cfg) {
			c.listing = c.machine.Pending()
		}
	}
	if err := c.frozen(true, consumer.Filters(cfg), start); err != nil {
		s.svc.opts.Logger.Error("Failed to start consumer", "account", s.group.Account(), "stream", s.group.Name(), "consumer", c.name, "error", err)
		return false
	}
	if added = s.add(c); !added {
		return false
	}
	c.subscribe()
	if c.source != s.group.Machine() {
		s.remove(c, consumer.EndLeader) // The replica was dropped while the consumer was being created.
	}
	return true
}
