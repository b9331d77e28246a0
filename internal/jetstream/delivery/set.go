package delivery

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Set is the consumers of one stream that this server delivers for: all ephemeral ones that
// were created here, and the replicated ones while the local replica leads.
type Set struct {
	svc      *Service
	sched    *scheduler
	group    Group
	host     Host
	account  *broker.Account
	interest func(subject, queue string) bool

	mu      sync.Mutex
	all     map[string]*Consumer
	awaited map[string]int // names whose creation is under way and will be answered
	closed  bool

	reserved map[string]int // names whose creation has taken a place under the limit; under mu

	following sync.Mutex     // held while consumers are made to agree with the registry
	term      uint64         // in which the local replica leads, as far as consumers know; 0: it does not; under following
	source    *stream.Stream // that they follow; under following

	ahead    atomic.Bool   // consumers may have done what the log will never hear of
	followed atomic.Uint64 // version of the registry they agree with
	toldFull atomic.Int64  // when the log was last told that there may be no more of them

	// wakes are the consumers to wake once the change of the stream in progress is done; prompt are the first few that watch only.
	wakes struct {
		sync.Mutex
		list, spare []runner
		prompt      []runner
	}

	changes bucketLog

	// recent shares what is loaded near the end of the stream: a message that a hundred
	// watchers are waiting for is read once.
	recent [recentMsgs]atomic.Pointer[storage.Message]
}

const recentMsgs = 128

func newSet(s *Service, g Group, a *broker.Account, h Host) *Set {
	return &Set{
		svc: s, sched: s.sched, group: g, host: h, account: a, interest: a.Interest,
		all: make(map[string]*Consumer), awaited: make(map[string]int),
	}
}

// Updated is called when the configuration may have changed. A local replica may have come or gone; who followed one that has
// gone must look for another server.
func (s *Set) Updated() {
	s.trackReplica()
	now := s.group.Machine()
	for _, c := range s.List() {
		if c.source != now {
			s.remove(c, consumer.EndLeader)
		}
	}
	s.followSoon()
}

// LeaderChanged is called when the local replica may have begun or ceased to lead.
func (s *Set) LeaderChanged() { s.followSoon() }

// Stop is called when the stream is no longer served here.
func (s *Set) Stop() {
	s.svc.forget(s.group)
	had := s.List()
	s.end(consumer.EndDeleted)
	s.changes.close()
	if s.group.Gone() {
		for _, c := range had {
			s.adviseAction(c.name, "DELETED", "delete")
		}
	}
}

// end removes all consumers for good.
func (s *Set) end(status string) {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	for _, c := range s.List() {
		s.remove(c, status)
	}
}

// Len is how many there are here.
func (s *Set) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all)
}

// load reads a message that is known to be in the stream.
func (s *Set) load(r storage.Reader, seq uint64) (storage.Message, error) {
	slot := &s.recent[seq%recentMsgs]
	if m := slot.Load(); m != nil && m.Seq == seq {
		return *m, nil
	}
	m, err := r.Load(seq)
	if err == nil && m.Omitted == 0 && seq+recentMsgs > r.State().LastSeq {
		shared := m // Only a message that is kept is worth an allocation.
		slot.Store(&shared)
	}
	return m, err
}

// promptMax is how many watchers receive a change before its writer gets the acknowledgement. There are programs that write and watch,
// and miss what comes at the very moment when they begin to wait for it. More watchers would hold up the writers, and one that lags the
// goroutine that owns the replica: what it gets next may have to be read from a disk that does not answer.
const promptMax = 4

func (s *Set) wakeLater(c *Consumer) {
	c.mu.Lock()
	prompt := c.watches && c.machine.Pending() <= turnMsgsMax
	c.mu.Unlock()
	s.wakes.Lock()
	defer s.wakes.Unlock()
	switch {
	case !prompt || len(s.wakes.prompt) == promptMax:
		s.wakes.list = append(s.wakes.list, c)
	case !slices.Contains(s.wakes.prompt, runner(c)):
		s.wakes.prompt = append(s.wakes.prompt, c)
	}
}

// Applied runs after a change of the stream, and before its writers are answered.
func (s *Set) Applied() {
	s.trackReplica()
	s.wakes.Lock()
	list := s.wakes.list
	s.wakes.list, s.wakes.spare = s.wakes.spare, nil
	var prompt [promptMax]runner
	n := copy(prompt[:], s.wakes.prompt)
	clear(s.wakes.prompt)
	s.wakes.prompt = s.wakes.prompt[:0]
	s.wakes.Unlock()
	if n > 0 {
		s.sched.runNow(prompt[:n])
	}
	if len(list) > 0 {
		s.sched.wakeAll(list)
		clear(list)
		s.wakes.Lock()
		s.wakes.spare = list[:0]
		s.wakes.Unlock()
	}
	if m := s.group.Machine(); m != nil && m.Consumers().Version() != s.followed.Load() {
		s.followSoon()
	}
}

// Get returns the consumer of that name, nil if this server delivers for none.
func (s *Set) Get(name string) *Consumer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[name]
}

// List returns the consumers ordered by name.
func (s *Set) List() []*Consumer {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := make([]*Consumer, 0, len(s.all))
	for _, c := range s.all {
		list = append(list, c)
	}
	slices.SortFunc(list, func(a, b *Consumer) int { return cmp.Compare(a.name, b.name) })
	return list
}

// enter adds a consumer unless its name is taken.
func (s *Set) enter(c *Consumer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.all[c.name] != nil {
		return false
	}
	s.all[c.name] = c
	c.mu.Lock()
	c.held = s.awaited[c.name] > 0
	c.mu.Unlock()
	return true
}

// await has the consumer of that name, should it come to be, deliver nothing until answered was called
// as often, so that the answer to its creation is the first thing the client hears.
func (s *Set) await(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaited[name]++
}

func (s *Set) answered(name string) {
	s.mu.Lock()
	s.awaited[name]--
	done := s.awaited[name] == 0
	if done {
		delete(s.awaited, name)
	}
	c := s.all[name]
	s.mu.Unlock()
	if done && c != nil {
		c.release()
	}
}

// remove takes a consumer out and ends it.
func (s *Set) remove(c *Consumer, status string) {
	s.mu.Lock()
	had := s.all[c.name] == c
	if had {
		delete(s.all, c.name)
	}
	s.mu.Unlock()
	if had {
		var out broker.Batch
		c.end(&out, c.endStatus(status))
		s.svc.failover.removed(c, status)
		out.Flush()
	}
}

// expire deletes a consumer that nobody has used for too long.
func (s *Set) expire(c *Consumer) {
	if !c.replicated {
		s.remove(c, "")
		s.adviseAction(c.name, "DELETED", "delete")
		return
	}
	s.proposeGone(c)
	s.sched.wakeAt(c, s.sched.clock.in(5*time.Second)) // Should that fail.
}

// followSoon makes the consumers agree with the registry: where the local replica leads, once it has caught
// up with everything that was decided before it did; where it does not, at once, because it may be cut
// off from the server that delivers now.
func (s *Set) followSoon() {
	if s.group.Machine() == nil {
		return
	}
	follow := func() { s.sched.do(func(*worker) { s.follow() }) }
	if !s.group.IsLeader() {
		follow()
		return
	}
	s.group.ReadIndex(func(err error) {
		switch {
		case err == nil:
			follow()
		case s.group.IsLeader():
			s.sched.wakeAt(&job{fn: func(*worker) { s.followSoon() }}, s.sched.clock.in(retryAfter))
		}
	})
}

// Follow calls done once the consumers here agree with everything that was decided before, or with why that is not known.
func (s *Set) Follow(done func(error)) {
	s.group.ReadIndex(func(err error) {
		if err != nil {
			done(err)
			return
		}
		s.sched.do(func(*worker) {
			s.follow()
			done(nil)
		})
	})
}

// follow makes the replicated consumers here agree with the registry: all of them if the local
// replica leads, none if it does not.
func (s *Set) follow() {
	s.following.Lock()
	defer s.following.Unlock()
	source := s.group.Machine()
	if source == nil || s.group.Config().Restoring() {
		return // What the consumers of a backup had acknowledged is still on its way into the log.
	}
	term := s.group.Term()
	registry := source.Consumers()
	names, version, all := registry.ChangedSince(s.followed.Load())
	if s.ahead.Swap(false) || term != s.term || source != s.source {
		// Another server may have delivered meanwhile: what consumers remember is not what the log says.
		s.leave()
		s.term, s.source, all = term, source, true
	}
	if all {
		names = names[:0]
		for _, c := range s.List() {
			names = append(names, c.name)
		}
		for _, e := range registry.List() {
			names = append(names, e.Name())
		}
	}
	for _, name := range names {
		s.followOne(source, name)
	}
	s.followed.Store(version)
}

// leave ends all replicated consumers here. s.following is held.
func (s *Set) leave() {
	for _, c := range s.List() {
		if c.replicated {
			s.remove(c, consumer.EndLeader)
		}
	}
}

// followOne makes one replicated consumer agree with the registry. s.following is held.
func (s *Set) followOne(source *stream.Stream, name string) {
	e, exists := source.Consumers().Get(name)
	c := s.Get(name)
	switch {
	case c != nil && !c.replicated:
	case c != nil && (!exists || e.Created != c.created):
		s.remove(c, consumer.EndDeleted)
		if exists {
			s.startReplicated(source, e)
		}
	case c != nil:
		c.update(&e.Config)
		c.propose() // What found no leader before.
	case exists && s.term != 0:
		s.startReplicated(source, e)
	}
}

// restart has consumers forget what they did since the log last heard of it, and go on from there.
func (s *Set) restart() {
	s.ahead.Store(true)
	s.followSoon()
}

// startReplicated delivers for a replicated consumer.
func (s *Set) startReplicated(source *stream.Stream, e *consumer.Entry) {
	c := &Consumer{set: s, source: source, name: e.Name(), created: e.Created, replicated: true, term: s.term}
	if !s.begin(c, &e.Config, func(r storage.Reader) *consumer.Consumer {
		spec := consumer.Spec{Stream: s.group.Name(), Name: e.Name(), Config: e.Config, Created: e.Created, Start: e.Start}
		spec.MayExhaust = func() bool { return s.svc.opts.Understands(meta.FormatConsumers) }
		if planted.AcksForgotten.On() {
			return consumer.New(r, spec, nil, s.sched.clock.now())
		}
		return consumer.New(r, spec, source.Consumers().Acks(e), s.sched.clock.now())
	}) {
		return
	}
	if e.Config.Durable != "" {
		s.host.Elected(c.name)
	}
	c.wake()
}

// begin makes a consumer's machine in the moment from which on it follows the stream, and enters the
// consumer. It returns false if its name is taken, or if the stream can not be read.
func (s *Set) begin(c *Consumer, cfg *api.ConsumerConfig, create func(storage.Reader) *consumer.Consumer) bool {
	if s.Get(c.name) != nil {
		return false
	}
	if err := c.source.Observe(c, consumer.Filters(cfg), func(r storage.Reader) { c.machine = create(r) }); err != nil {
		c.machine.Release()
		s.svc.opts.Logger.Error(fmt.Sprintf("start consumer %s > %s: %v", s.group.Name(), c.name, err))
		return false
	}
	if !s.enter(c) {
		c.source.Unobserve(c)
		c.machine.Release()
		return false
	}
	c.subscribe()
	if c.source != s.group.Machine() {
		s.remove(c, consumer.EndLeader) // The replica went while the consumer was made.
	}
	return true
}
