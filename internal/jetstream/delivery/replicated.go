package delivery

import (
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// reconcileSoon schedules a call of reconcile. A leader first waits for a ReadIndex, so that it has applied all
// committed consumer changes. A follower does not wait, because it must stop its consumers even if it cannot reach the
// new leader.
func (s *Set) reconcileSoon() {
	if s.group.Machine() == nil {
		return
	}
	reconcile := func() { s.sched.do(func(*worker) { s.reconcile() }) }
	if !s.group.IsLeader() {
		reconcile()
		return
	}
	s.group.ReadInBackground(func(err error) {
		switch {
		case err == nil:
			reconcile()
		case s.group.IsLeader():
			s.sched.wakeAt(&job{fn: func(*worker) { s.reconcileSoon() }}, s.sched.clock.in(retryAfter))
		}
	})
}

// Follow brings the running consumers up to date with all consumer changes that were committed before the call, and
// then calls done. If the Raft ReadIndex fails, done receives the error.
func (s *Set) Follow(done func(error)) {
	s.group.ReadIndex(func(err error) {
		if err != nil {
			done(err)
			return
		}
		s.sched.do(func(*worker) {
			s.reconcile()
			done(nil)
		})
	})
}

// reconcile starts and stops replicated consumers to match those recorded in the stream's state machine. This server
// runs all of them if its replica is the leader, and none otherwise.
func (s *Set) reconcile() {
	s.reconciling.Lock()
	defer s.reconciling.Unlock()
	source := s.group.Machine()
	if source == nil || s.group.Config().Restoring() {
		return // The acknowledgements from the backup are not in the log yet.
	}
	term := s.group.Term()
	registry := source.Consumers()
	names, version, all := registry.ChangedSince(s.reconciled.Load())
	if s.ahead.Swap(false) || term != s.term || source != s.source {
		// The consumers' state in memory may differ from the Raft log, for example because another leader delivered
		// messages in the meantime. End the consumers, so that they restart from the log.
		s.endReplicated()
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
		s.reconcileOne(source, name)
	}
	s.reconciled.Store(version)
}

// endReplicated ends all replicated consumers. s.reconciling is held.
func (s *Set) endReplicated() {
	for _, c := range s.List() {
		if c.replicated {
			s.remove(c, consumer.EndLeader)
		}
	}
}

// reconcileOne starts, updates or stops one replicated consumer to match its record in the stream's state machine.
// s.reconciling is held.
func (s *Set) reconcileOne(source *stream.Stream, name string) {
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
		c.propose() // Retry a journal that found no leader.
	case exists && s.term != 0:
		s.startReplicated(source, e)
	}
}

// restart discards the consumer progress that is not committed, and restarts the replicated consumers from the state in
// the Raft log.
func (s *Set) restart() {
	s.ahead.Store(true)
	s.reconcileSoon()
}

// startReplicated starts to run a replicated consumer on this server, from its record in the stream's state machine.
func (s *Set) startReplicated(source *stream.Stream, e *consumer.Entry) {
	c := &Consumer{set: s, source: source, name: e.Name(), created: e.Created, replicated: true, term: s.term}
	if !s.begin(c, &e.Config, func(r storage.Reader) *consumer.Consumer {
		spec := consumer.Spec{Stream: s.group.Name(), Name: e.Name(), Config: e.Config, Created: e.Created, Start: e.Start}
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
