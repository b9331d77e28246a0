// Package mirror copies streams from other streams: mirrors, and streams with sources. Where the local replica of such a stream
// leads it owns a copier for each origin, which reads a replica here, or on another server of the cluster, or else what a consumer of the
// origin's API sends.
//
// A copy misses nothing and has nothing twice. Copiers do not decide that: package stream judges whether a message is the next one when
// it is applied, and after any surprise a copier begins again where the stream says that it is.
package mirror

import (
	"log/slog"
	"sync"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/stream"
)

// Options say for whom streams are copied.
type Options struct {
	Logger *slog.Logger
	Domain string // "" for none

	// Republish publishes what the stream wants republished of what was copied.
	Republish func(*broker.Account, []*stream.Republished)
}

// Service has the copying of all streams.
type Service struct {
	opts    Options
	copiers sync.WaitGroup

	started  chan struct{}     // closed by Start, which sets the next two
	cluster  *cluster.Cluster  // where the origins are
	requests *forward.Requests // to the other servers; nil if there are none

	mu      sync.RWMutex
	streams map[*cluster.Stream]*Stream
}

// New makes the service. Nothing is copied before it is started.
func New(o Options) *Service {
	return &Service{opts: o, started: make(chan struct{}), streams: make(map[*cluster.Stream]*Stream)}
}

// Start begins to copy. r is nil if there are no other servers.
func (s *Service) Start(c *cluster.Cluster, r *forward.Requests) {
	s.cluster, s.requests = c, r
	close(s.started)
}

// Close waits for the copiers, whose streams were stopped before.
func (s *Service) Close() { s.copiers.Wait() }

// Open copies what a stream has as its origins, until it is stopped, and lets others copy from it.
func (s *Service) Open(cs *cluster.Stream, a *broker.Account) *Stream {
	one := &Stream{svc: s, stream: cs, account: a, copiers: make(map[string]*copier)}
	s.mu.Lock()
	s.streams[cs] = one
	s.mu.Unlock()
	return one
}

// of returns what was opened of a stream, nil if it is not served here.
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
