// Package mirror copies messages between streams, for mirrors and for streams with sources. The leader of such a stream
// runs one copier per origin. A copier reads a local replica of the origin, a replica on another server of the cluster,
// or a consumer that it creates through the origin's API.
//
// Each message is copied exactly once. Package stream enforces that by checking, when it applies a message, that it is
// the next one. After any rejection, a copier restarts from the position that the stream has recorded.
package mirror

import (
	"log/slog"
	"maps"
	"sync"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Options configure a Service.
type Options struct {
	Logger *slog.Logger
	Domain string // "" for none

	// Republish publishes copied messages to the destination stream's republish subjects, if it has any.
	Republish func(*broker.Account, []*stream.Republished)

	// Ceiling returns how far a stream can grow beside the reservations of the others in its account and on its servers. It
	// visits all those streams.
	Ceiling func(*cluster.Stream) quota.Ceiling
}

// Cluster is what the copiers need of the cluster.
type Cluster interface {
	Stream(account, name string) *cluster.Stream
	Meta() *meta.Machine
	Understands(format int) bool
}

// Service runs the copiers of all streams.
type Service struct {
	opts       Options
	copiers    sync.WaitGroup
	schedulers tenant.Slot[*scheduler]

	started  chan struct{}     // closed by Start, which sets the next two
	cluster  Cluster           // used to find origins
	requests *forward.Requests // to the other servers; nil if there are none

	mu      sync.RWMutex
	streams map[*cluster.Stream]*Stream
}

// New returns a Service. It copies nothing until Start is called.
func New(o Options) *Service {
	s := &Service{opts: o, started: make(chan struct{}), streams: make(map[*cluster.Stream]*Stream)}
	s.schedulers.New = func(*tenant.Account) *scheduler { return newScheduler() }
	return s
}

// Start lets the copiers begin. r sends requests to other servers, and is nil if there are none.
func (s *Service) Start(c Cluster, r *forward.Requests) {
	s.cluster, s.requests = c, r
	close(s.started)
	s.mu.RLock()
	streams := maps.Clone(s.streams)
	s.mu.RUnlock()
	for _, one := range streams { // order: each is independent
		one.wakeCopiers()
	}
}

// Close waits for the copiers to exit. The caller must have stopped their streams.
func (s *Service) Close() { s.copiers.Wait() }

// Open starts to copy into the stream from its mirror origin or sources, until the stream is stopped. It also lets
// other streams copy from this one.
func (s *Service) Open(cs *cluster.Stream, a *broker.Account, t *tenant.Account) *Stream {
	one := &Stream{svc: s, stream: cs, account: a, copiers: make(map[string]*copier)}
	s.mu.Lock()
	defer s.mu.Unlock()
	one.sched = s.schedulers.Of(t)
	one.followers = one.sched.opened(cs.Name())
	s.streams[cs] = one
	return one
}

// of returns the state that Open created for a stream, or nil if the stream is not served here.
func (s *Service) of(cs *cluster.Stream) *Stream {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.streams[cs]
}

func (s *Service) forget(cs *cluster.Stream) {
	s.mu.Lock()
	delete(s.streams, cs)
	s.mu.Unlock()
}
