package mirror

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
)

// Stream is the side of a stream that copies from other streams, and that others copy from. Where
// the local replica leads there is one copier for each source.
type Stream struct {
	svc     *Service
	stream  *cluster.Stream
	account *broker.Account

	mu        sync.Mutex
	stopped   bool
	copiers   map[string]*copier        // by key of the source
	followers atomic.Pointer[[]*copier] // of other streams, to be woken; replaced under mu
}

// Updated is called when the configuration may have changed.
func (s *Stream) Updated() { s.reconcile() }

// LeaderChanged is called when the local replica may have begun or ceased to lead.
func (s *Stream) LeaderChanged() { s.reconcile() }

// reconcile runs a copier for each source while the replica here leads.
func (s *Stream) reconcile() {
	s.mu.Lock()
	defer s.mu.Unlock() // From before the look at who leads: the last one to look decides.
	wanted := make(map[string]*api.StreamSource)
	cfg := s.stream.Config()
	if s.stream.IsLeader() {
		for _, o := range cfg.Origins() {
			wanted[o.Key()] = o
		}
	}
	mirror := cfg.Mirror != nil
	for key, c := range s.copiers { // order: each by itself
		// Different transforms can have the same key.
		if w := wanted[key]; w == nil || !slices.Equal(w.SubjectTransforms, c.source.SubjectTransforms) || c.mirror != mirror || s.stopped {
			close(c.done)
			delete(s.copiers, key)
		}
	}
	if s.stopped {
		return
	}
	for key, source := range wanted {
		if s.copiers[key] == nil {
			c := newCopier(s, source, mirror)
			s.copiers[key] = c
			s.svc.copiers.Go(c.run)
		}
	}
}

// wants reports whether the stream still copies a source, here or on another server.
func (s *Stream) wants(key string) bool {
	return !s.stream.Gone() && slices.ContainsFunc(s.stream.Config().Origins(), func(o *api.StreamSource) bool { return o.Key() == key })
}

// Stop is called when the stream is no longer served here.
func (s *Stream) Stop() {
	s.svc.forget(s.stream)
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.reconcile()
}

// Applied wakes those who copy from this stream.
func (s *Stream) Applied() {
	if f := s.followers.Load(); f != nil {
		for _, c := range *f {
			c.kick()
		}
	}
}

// follow has a copier woken, from now on, when something is applied to this stream.
func (s *Stream) follow(c *copier, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []*copier
	if f := s.followers.Load(); f != nil {
		for _, other := range *f {
			if other != c {
				all = append(all, other)
			}
		}
	}
	if on {
		all = append(all, c)
	}
	if len(all) == 0 {
		s.followers.Store(nil)
		return
	}
	s.followers.Store(&all)
}

// Describe adds the progress of the copies to the description of the stream.
func (s *Stream) Describe(info *api.StreamInfo) {
	cfg := s.stream.Config()
	for _, o := range cfg.Origins() {
		s.mu.Lock()
		c := s.copiers[o.Key()]
		s.mu.Unlock()
		i := &api.StreamSourceInfo{Name: o.Name, External: o.External, Active: -1, FilterSubject: o.FilterSubject, SubjectTransforms: o.SubjectTransforms}
		if c != nil {
			c.describe(i)
		}
		if cfg.Mirror != nil {
			info.Mirror = i
		} else {
			info.Sources = append(info.Sources, i)
		}
	}
}
