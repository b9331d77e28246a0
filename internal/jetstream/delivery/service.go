// Package delivery runs the consumers that this server delivers for. It owns their machines, the workers that give each of them
// its turn, the clock by which they work, and what other servers know of watchers, so that these are brought back when a server is lost.
//
// It promises that an acknowledgement is confirmed once the message will not be delivered again, that what a replicated
// consumer does is in the stream's log or begins again from what the log has, and that a client hears of the creation of a consumer
// before anything is delivered by it. Whether a consumer may be made, and on which server, others decide; so they do which requests reach it.
package delivery

import (
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Options say for whom consumers are run.
type Options struct {
	Logger     *slog.Logger
	Advisories *advisory.Publisher
	Domain     string       // "" for none
	Consumers  int          // of a stream at most, where neither it nor its account has a limit; not above 0: any number
	WallClock  func() int64 // in Unix nanoseconds; nil: the machine's

	// ChangeLogBytes bounds the memory of all change logs; 0: changelog.DefaultBytes.
	ChangeLogBytes int64

	// CheckLevel refuses a message whose sender asks for more than the cluster can do.
	CheckLevel func(*broker.Msg) *api.Error
	// Understands reports whether all servers understand a format of package meta.
	Understands func(format int) bool
}

// Group is the replicated group of a stream, as its consumers see it. See cluster.Stream.
type Group interface {
	Account() string
	Name() string
	Config() *api.StreamConfig
	Machine() *stream.Stream
	Gone() bool

	Servers() []uint64
	Leader() uint64
	IsLeader() bool
	Term() uint64

	Propose(command []byte, w cluster.Waiter)
	ProposeIn(term uint64, command []byte, w cluster.Waiter)
	ReadIndex(done func(error))
}

// Host is who serves the stream here, and knows the other servers.
type Host interface {
	// ClusterOf is the cluster block in the description of a consumer that was created at a time, nil if there is none.
	ClusterOf(replicated bool, created int64) *api.ClusterInfo
	// Elected hears that this server delivers for a durable consumer from now on.
	Elected(consumer string)
}

// Service has the consumers of all streams.
type Service struct {
	opts     Options
	sched    *scheduler
	failover *failover // nil before the service is started
	budget   *changelog.Budget
	skips    atomic.Uint64

	mu   sync.RWMutex
	sets map[Group]*Set
}

// New makes the service. Its workers run until Close.
func New(o Options) *Service {
	return &Service{opts: o, sched: newScheduler(runtime.GOMAXPROCS(0), o.WallClock), budget: newBudget(o.ChangeLogBytes), sets: make(map[Group]*Set)}
}

// Attach has the servers of a cluster tell each other of watchers. It must be called before the cluster is started.
func (s *Service) Attach(c *cluster.Cluster) {
	s.failover = newFailover(s, c)
	s.failover.attach()
}

// Start begins to bring back the watchers that there were when the server stopped.
func (s *Service) Start(c *cluster.Cluster) {
	if s.failover == nil {
		s.failover = newFailover(s, c)
	}
	s.failover.start()
}

// Open runs the consumers of a stream, until the set is stopped.
func (s *Service) Open(g Group, a *broker.Account, h Host) *Set {
	set := newSet(s, g, a, h)
	s.mu.Lock()
	s.sets[g] = set
	s.mu.Unlock()
	set.trackReplica()
	set.followSoon()
	return set
}

// Of returns the consumers of a stream, nil if it is not served here.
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

// Drain tells those who wait for messages that the server goes. It is for the time before their
// connections are closed; nothing is delivered to consumers afterwards.
func (s *Service) Drain() {
	s.failover.save(time.Now(), true)
	s.mu.RLock()
	var sets []*Set
	for _, set := range s.sets { // order: each is independent
		sets = append(sets, set)
	}
	s.mu.RUnlock()
	for _, set := range sets {
		set.end(consumer.EndShutdown)
	}
}

// Leave ends the talk with other servers, before the streams are stopped: they are not to take the watchers for ended.
func (s *Service) Leave() {
	if s.failover != nil {
		s.failover.close()
	}
}

// Close ends the workers and waits for them.
func (s *Service) Close() { s.sched.close() }

// CreateCommand is the command that creates or updates a replicated consumer.
func (s *Service) CreateCommand(cmd *consumer.Create) []byte {
	if s.opts.Understands(meta.FormatCreated) {
		cmd.Created = s.sched.clock.now()
	}
	cmd.Sweep = s.opts.Understands(meta.FormatConsumers)
	cmd.Flow = cmd.Config.AckPolicy == api.AckFlowControl // Else it was refused before.
	return append([]byte{byte(stream.KindConsumer)}, cmd.Encode()...)
}

// Timer has the workers call a function at a time, one call after another.
type Timer struct {
	task
	sched *scheduler
	fn    func()
}

// NewTimer makes a timer that is not set.
func (s *Service) NewTimer(fn func()) *Timer { return &Timer{sched: s.sched, fn: fn} }

func (t *Timer) run(*worker) bool {
	t.fn()
	return false
}

// Set has the function called at a time of the service's clock, or earlier if that was asked for before.
func (t *Timer) Set(at int64) { t.sched.wakeAt(t, at) }

// Stop takes the time back.
func (t *Timer) Stop() { t.sched.forget(t) }

// Now is the time by the clock of the consumers, in Unix nanoseconds. It does not step when the wall clock is set.
func (s *Service) Now() int64 { return s.sched.clock.now() }
