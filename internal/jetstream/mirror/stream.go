package mirror

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
)

// Stream is the side of a stream that copies from other streams, and that others copy from. Where
// the local replica leads there is one copier for each source.
type Stream struct {
	svc       *Service
	stream    *cluster.Stream
	account   *broker.Account
	sched     *scheduler // of the account
	followers *audience  // the copiers of other streams that read this one

	mu      sync.Mutex
	stopped bool
	copiers map[string]*copier // by key of the source
	keyed   *api.StreamConfig  // the configuration that keys describes
	keys    map[string]bool

	marked  markedCopies
	growing atomic.Int64 // see Service.Growing
}

// markedCopies caches stream.Stream.CopiedElsewhere for all sources of one configuration.
type markedCopies struct {
	sync.Mutex
	config *api.StreamConfig
	target *stream.Stream
	next   uint64            // the first sequence that has not been searched
	seqs   map[string]uint64 // by key of the source
}

// fewSources is the number of sources up to which each one searches the stream for its own copies.
const fewSources = 8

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
			c.close()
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
			c.start()
		}
	}
}

// wants reports whether the stream still copies a source, here or on another server.
func (s *Stream) wants(key string) bool { return !s.stream.Gone() && s.keysOf(s.stream.Config())[key] }

// keysOf returns the keys of a configuration's origins. The caller must not modify them.
func (s *Stream) keysOf(cfg *api.StreamConfig) map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.keyed != cfg {
		s.keyed, s.keys = cfg, make(map[string]bool)
		for _, o := range cfg.Origins() {
			s.keys[o.Key()] = true
		}
	}
	return s.keys
}

// copiedElsewhere is target.CopiedElsewhere. Many sources share one search, because each would read the whole stream.
func (s *Stream) copiedElsewhere(target *stream.Stream, key string) (seq uint64, err error) {
	cfg := s.stream.Config()
	if len(cfg.Sources) <= fewSources {
		return target.CopiedElsewhere(key)
	}
	keys, m := s.keysOf(cfg), &s.marked
	m.Lock()
	defer m.Unlock()
	if m.config != cfg || m.target != target {
		m.config, m.target, m.next, m.seqs = cfg, target, 1, make(map[string]uint64)
	}
	m.next, err = target.ScanCopies(m.next, func(key string, seq uint64) {
		if keys[key] {
			m.seqs[key] = seq
		}
	})
	return m.seqs[key], err
}

// Stop is called when the stream is no longer served here.
func (s *Stream) Stop() {
	s.svc.forget(s.stream)
	s.mu.Lock()
	was := s.stopped
	s.stopped = true
	s.mu.Unlock()
	if !was {
		s.sched.closed(s.followers)
	}
	s.reconcile()
}

// Applied wakes those who copy from this stream.
func (s *Stream) Applied() { s.sched.wakeAll(s.followers) }

// wakeCopiers wakes the copiers that write to this stream.
func (s *Stream) wakeCopiers() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.copiers { // order: each is independent
		c.kick()
	}
}

// Describe adds the progress of the copies to the description of the stream.
func (s *Stream) Describe(info *api.StreamInfo) {
	cfg, m := s.stream.Config(), s.stream.Machine()
	if m != nil {
		info.KeyEndFrom, info.Allowance = m.KeyEndFrom(), m.Allowance()
	}
	for _, o := range cfg.Origins() {
		s.mu.Lock()
		c := s.copiers[o.Key()]
		s.mu.Unlock()
		i := &api.StreamSourceInfo{Name: o.Name, External: o.External, Active: -1, FilterSubject: o.FilterSubject, SubjectTransforms: o.SubjectTransforms}
		if c != nil {
			c.describe(i)
		}
		if m != nil {
			i.Skipped = m.Skipped(o.Key(), s.stream.LogTime())
		}
		if m != nil && cfg.Mirror != nil {
			if terms, _ := m.Origin(o.Key()); terms.Rules != (api.OriginRules{}) {
				i.Rules = &terms.Rules
			}
			i.Missed = cmp.Or(m.Outage(o.Key()).Lacks(m.OriginTTL(), s.stream.LogTime()).Unresolved(cfg, time.Now()), i.Missed)
		}
		if cfg.Mirror != nil {
			info.Mirror = i
		} else {
			info.Sources = append(info.Sources, i)
		}
	}
}
