// Package delivery runs the consumers whose messages this server delivers. It owns their state machines, the workers
// that run them, their clock, the logs of recent changes from which watchers are served, and watcher failover.
//
// It gives three guarantees. An acknowledgement is confirmed only when the message will not be delivered again. A
// replicated consumer's progress is either committed to the stream's Raft log or discarded when the consumer restarts
// from that log. A client receives the reply to a create request before any delivery.
//
// Package jetstream validates requests and chooses the server that runs a consumer.
package delivery

import (
	"cmp"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Options configure a Service.
type Options struct {
	Logger     *slog.Logger
	Advisories *advisory.Publisher
	Domain     string       // "" for none
	Consumers  int          // per stream, if neither it nor its account has a limit; 0 or less: unlimited
	WallClock  func() int64 // in Unix nanoseconds; nil: the host's clock

	// ChangeLogBytes bounds the total memory of all change logs. Zero selects changelog.DefaultBytes.
	ChangeLogBytes int64

	// Tenants holds the accounts' workers, and their shares of the memory for waiting pull requests.
	Tenants *tenant.Registry

	// Allowance returns the bounds on an account's consumers. If it is nil, no account has any.
	Allowance func(account string) Allowance

	// CheckLevel refuses a request that requires a higher JetStream API level than the cluster supports.
	CheckLevel func(*broker.Msg) *api.Error
}

// Group is the Raft group of a stream. See cluster.Stream.
type Group interface {
	Account() string
	Name() string
	Config() *api.StreamConfig
	Machine() *stream.Stream
	Gone() bool

	Servers() []uint64
	Leader() uint64
	IsLeader() bool
	Progress() progress.Replica
	Term() uint64

	Propose(command []byte, w cluster.Waiter)
	ProposeIn(term uint64, command []byte, w cluster.Waiter)
	ReadIndex(done func(error))
	ReadInBackground(done func(error))
}

// Host provides the consumers of a stream with cluster information, and receives their events.
type Host interface {
	// ClusterOf returns the "cluster" field of a consumer info reply, or nil if there is none.
	ClusterOf(replicated bool, created int64) *api.ClusterInfo
	// Elected is called when a durable consumer starts to run on this server.
	Elected(consumer string)
}

// Service runs the consumers of all streams.
type Service struct {
	packed   *budget.Counter // the memory of packed listings
	recent   *budget.Counter // the large messages in Set.recent
	opts     Options
	clock    clock
	failover *failover // nil before the service is started
	budget   *changelog.Budget
	skips    atomic.Uint64

	throttled  throttled
	schedulers tenant.Slot[*scheduler]
	orphans    orphans
	openViews  openViews

	mu   sync.RWMutex
	sets map[Group]*Set
}

// New returns a Service. The workers of an account run until Options.Tenants releases it.
func New(o Options) *Service {
	s := &Service{
		opts: o, clock: clock{wall: o.WallClock}, budget: changelog.NewBudget(cmp.Or(o.ChangeLogBytes, o.Tenants.Budget.ChangeWindow)),
		packed: budget.NewCounter(o.Tenants.Budget.PackedListings), recent: budget.NewCounter(o.Tenants.Budget.Recent),

		sets:      make(map[Group]*Set),
		throttled: throttled{sets: make(map[*Set]map[*Consumer]struct{})},
	}
	s.schedulers.New = func(*tenant.Account) *scheduler { return newScheduler(runtime.GOMAXPROCS(0), &s.clock, o.Logger) }
	s.schedulers.Release = (*scheduler).close
	return s
}

// Attach enables the exchange of watcher state with peers, for failover. It must be called before the cluster is
// started.
func (s *Service) Attach(c Cluster) {
	s.failover = newFailover(s, c)
	s.failover.attach()
}

// Start begins watcher failover, including for the watchers that this server had when it stopped.
func (s *Service) Start(c Cluster) {
	if s.failover == nil {
		s.failover = newFailover(s, c)
	}
	s.failover.start()
}

// Open runs the consumers of a stream until the returned Set is stopped.
func (s *Service) Open(g Group, a *broker.Account, h Host) *Set {
	set := newSet(s, g, a, h)
	if s.opts.Allowance != nil {
		set.tracking.allowance, set.tracking.storage = s.opts.Allowance(g.Account()), g.Config().Storage
	}
	s.mu.Lock()
	s.sets[g] = set
	s.mu.Unlock()
	set.trackReplica()
	set.reconcileSoon()
	return set
}

// Of returns the consumers of a stream, or nil if it is not served here.
func (s *Service) Of(g Group) *Set {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.sets[g]
}

func (s *Service) forget(g Group) {
	s.mu.Lock()
	delete(s.sets, g)
	s.mu.Unlock()
}

// Drain ends all consumers because the server is shutting down. It must be called before client connections are closed,
// so that open pull requests get a status.
func (s *Service) Drain() {
	s.mu.RLock()
	sets := slices.Collect(maps.Values(s.sets)) // order: each is independent
	s.mu.RUnlock()
	var all []*Consumer
	for _, set := range sets {
		all = append(all, set.close()...) // First, so that no watcher begins after the record.
	}
	s.failover.recordAll(all)
	for _, set := range sets {
		set.end(consumer.EndShutdown)
	}
}

// Leave stops sending watcher updates to peers. It must be called before the streams stop. Otherwise the peers would be
// told that the watchers have ended, and would not take them over.
func (s *Service) Leave() {
	if s.failover != nil {
		s.failover.close()
	}
}

// CreateCommand returns the command that creates or updates a replicated consumer.
func (s *Service) CreateCommand(cmd *consumer.Create) []byte {
	cmd.Created, cmd.Sweep, cmd.Lazy = s.clock.now(), true, true
	cmd.Flow = cmd.Config.AckPolicy == api.AckFlowControl
	return stream.EncodeConsumer(stream.KindConsumer, cmd.Encode())
}

// Timer calls a function on a worker at a given time. Calls never overlap.
type Timer struct {
	task
	sched *scheduler
	fn    func()
}

// NewTimer returns a timer of an account that is not set.
func (s *Service) NewTimer(account string, fn func()) *Timer {
	return &Timer{sched: s.schedulers.Of(s.opts.Tenants.Get(account)), fn: fn}
}

func (t *Timer) run(*worker) bool {
	panics.Run(t.sched.log, "timer", t.fn)
	return false
}

// Set schedules the timer's function to run at the given time (see Service.Now), unless it is already due earlier.
func (t *Timer) Set(at int64) { t.sched.wakeAt(t, at) }

// Stop cancels the timer.
func (t *Timer) Stop() { t.sched.cancelTimer(t) }

// Now returns the consumers' time in Unix nanoseconds. It does not jump when the wall clock is set.
func (s *Service) Now() int64 { return s.clock.now() }
