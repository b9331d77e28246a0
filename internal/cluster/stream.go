package cluster

import (
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// Stream is one stream as seen from this server: what the meta group says of it, and the replica
// here, if there is one.
type Stream struct {
	*group
	key    meta.Key
	assign atomic.Pointer[meta.Stream]
	gone   atomic.Bool
	tenant *account // has the stream's shard and budget; nil in an offline recovery
	unpin  func()   // lets the tenant be released

	// Of the local replica; nil without one. They are set once, by the reconciler, before the
	// replica is shown to others.
	local atomic.Pointer[local]

	admission admission

	// maint is held during background work on the engine.
	maint sync.Mutex

	configuring atomic.Bool // a change of configuration is on its way through the log
	expiry      expiry
	offered     atomic.Bool // a configuration was proposed here
	clock       logClock
	isTimed     atomic.Bool // it is among those that have a deadline
	touched     atomic.Bool // something was done with it since it was last looked after
	unfinished  bool        // there was more to do then; the maintenance loop's

	health     health                 // of the replica of this server
	leaderless atomic.Pointer[string] // why there is no leader, once that has lasted; see quorumDiagnoser

}

// newLocal names the storage of a replica. Nothing is opened.
func (s *Stream) newLocal(id uint64) *local {
	return &local{id: id, kind: storeOf(s.Config()), name: engineName(s.id, id)}
}

// Account is the account that the stream belongs to.
func (s *Stream) Account() string { return s.key.Account }

// Name is the stream's name in its account.
func (s *Stream) Name() string { return s.key.Name }

// Assignment is what the meta group says of the stream: configuration, group, replicas. It is not
// to be modified.
func (s *Stream) Assignment() *meta.Stream { return s.assign.Load() }

// Config is the configuration that the meta group has decided; the stream itself may be a moment
// behind.
func (s *Stream) Config() *api.StreamConfig { return &s.assign.Load().Config }

// Machine is the machine of the local replica, or nil if there is none here.
func (s *Stream) Machine() *stream.Stream {
	if l := s.local.Load(); l != nil {
		return l.machine
	}
	return nil
}

// IsLeader reports whether the local replica leads.
func (s *Stream) IsLeader() bool { return s.leads() }

// Term is the term in which the local replica leads, 0 if it does not. The machine has executed by then whatever was
// decided in the terms before.
func (s *Stream) Term() uint64 {
	if r := s.rep.Load(); r != nil {
		if st := r.Status(); st.Leading {
			return st.Term
		}
	}
	return 0
}

// ReplicaStatus returns the status of the stream's replica on this server, if there is one.
func (s *Stream) ReplicaStatus() (status replica.Status, ok bool) {
	if r := s.rep.Load(); r != nil {
		return r.Status(), true
	}
	return status, false
}

// Leader is the server whose replica leads, as far as is known here; 0 if unknown.
func (s *Stream) Leader() uint64 { return s.leader() }

// LeaderName is the name of that server, or "".
func (s *Stream) LeaderName() string {
	id := s.leader()
	if id == 0 {
		return ""
	}
	return s.c.PeerName(id)
}

// ProposeIn offers a command that means something only in the term in which the local replica leads. It copies the
// command. The waiter is always called, with ErrUnavailable if the term was over before.
func (s *Stream) ProposeIn(term uint64, command []byte, w Waiter) {
	r := s.rep.Load()
	if r == nil || s.gone.Load() || r.ProposeIn(term, command, forward.InTerm{Waiter: containedWaiter{w, s.c.opts.Logger}}) != nil {
		w.Done(nil, ErrUnavailable)
	}
}

// ErrNoReplica says that this server has no replica of the stream to read from.
var ErrNoReplica = errors.New("cluster: no replica of the stream on this server")

// configure proposes the configuration that the meta group has decided, if the stream has an older
// one and leads here. It is called whenever one of the two may have become true.
func (s *Stream) configure() {
	a, m, r := s.assign.Load(), s.Machine(), s.rep.Load()
	if s.gone.Load() || m == nil || r == nil || !r.Status().Leading || m.ConfigRevision() >= a.Revision {
		return
	}
	if !s.configuring.CompareAndSwap(false, true) {
		return
	}
	sweeps := a.Config.Retention == api.InterestRetention && s.c.Understands(meta.FormatConsumers)
	next := &stream.Configure{Config: a.Config, Revision: a.Revision, Sweeps: sweeps, Created: a.Created}
	if s.c.Understands(meta.FormatIncarnations) {
		next.Incarnation = a.Incarnation()
	}
	next.Leases = s.c.Understands(meta.FormatLeases)
	next.Writers = a.Config.MayHoldWriters() && s.c.Understands(meta.FormatAudit)
	next.Retains = next.Config.Retain() > 0 && s.c.Understands(meta.FormatRetain)
	next.Links = next.Retains && s.c.Understands(meta.FormatRetainLinks)
	if m.Promotes(&a.Config) && s.c.Understands(meta.FormatRestore) {
		next.Jump = api.RevisionJump
	}
	command := stream.EncodeConfigure(next)
	err := r.Propose(command, WaiterFunc(func(result any, err error) {
		s.configuring.Store(false)
		if err != nil && !s.gone.Load() && s.c.Ctx.Err() == nil {
			s.logger().Warn("Failed to configure stream; retrying", "error", err)
		}
		// A still newer revision may have come meanwhile; failures are repeated by the
		// maintenance loop.
		if err == nil {
			s.configure()
		}
	}))
	if err != nil {
		s.configuring.Store(false)
		return
	}
	s.offered.Store(true)
}

// unconfigured reports whether a command proposed now would precede the first configuration in the log, and be refused.
func (s *Stream) unconfigured() bool {
	m := s.Machine()
	return !s.offered.Load() && m != nil && m.ConfigRevision() == 0
}

// serves reports whether the stream works under the given revision or a later one, as far as can be
// seen from here. Without a replica here, a known leader has to do.
func (s *Stream) serves(revision uint64) bool {
	if s.Assignment().Revision < revision {
		return false
	}
	m := s.Machine()
	if m == nil {
		return s.hasNoReplica() || s.health.state() != repair.Sound
	}
	return s.leader() != 0 && m.ConfigRevision() >= revision ||
		s.Loss() != nil || s.health.state() == repair.Failed // Nobody should wait for a stream that is lost or has stopped.
}

// hasNoReplica reports whether this server is not meant to have a replica.
func (s *Stream) hasNoReplica() bool {
	_, ok := s.Assignment().On(s.c.ServerID())
	return !ok
}

// closeEngine waits for background work and closes the engine, once.
func (s *Stream) closeEngine(l *local) error {
	s.maint.Lock()
	defer s.maint.Unlock()
	if l == nil || l.closed {
		return nil
	}
	l.closed = true
	l.machine.TakeFrozen().Release() // The replica is closed: nobody else takes it.
	return l.engine.Close()
}

// closeReplica stops the local replica and waits until what it had written is durable: it may be opened again.
func (s *Stream) closeReplica() {
	r := s.rep.Load()
	if r == nil {
		return
	}
	closed := make(chan struct{})
	s.shard.Call(func() {
		s.shard.Close(r)
		s.c.Log.Submit(nil, func(error) { close(closed) })
	})
	<-closed
	s.rep.Store(nil)
}

// start opens the Raft member on its shard's goroutine and waits for that. cfg says which member, and on what machine.
func (s *Stream) start(cfg replica.Config) error {
	cfg.Group, cfg.Name, cfg.Log, cfg.Logger, cfg.LogKept = s.id, s.key.Account+"/"+s.key.Name, s.c.Log, s.c.opts.Logger, s.c.opts.LogKept
	cfg.Incarnation, cfg.Owner, cfg.Requeue, cfg.Home = rand.Uint64(), s.group, s.route.Requeue, s.group.server
	cfg.Budget = &s.tenant.streams
	cfg.Leases = s.c.leaseConfig(cfg.Machine)
	if m, ok := cfg.Machine.(*stream.Stream); ok {
		cfg.Watched = m.Observed
	}
	s.c.restoredDisk.guardStream(s, &cfg)
	opened := make(chan error, 1)
	s.shard.Call(func() {
		r, err := s.shard.Open(cfg)
		if err == nil {
			s.rep.Store(r)
		}
		opened <- err
	})
	return <-opened
}

// Gone reports whether the stream was deleted. There may be another one of its name by now.
func (s *Stream) Gone() bool { return s.gone.Load() }

// leaderMember is the raft id of the stream's leader, or 0.
func (s *Stream) leaderMember() uint64 {
	if r := s.rep.Load(); r != nil {
		return r.Status().Leader
	}
	lead := s.leader()
	for _, m := range s.members() {
		if m.Server == lead {
			return m.ID
		}
	}
	return 0
}

// Route is the way to the stream's leader and its other replicas.
func (s *Stream) Route() *forward.Route { return s.route }

// Readable reports whether this server has a running replica that holds the stream's data, and not just its Raft log.
// Otherwise reads go to another server.
func (s *Stream) Readable() bool {
	r := s.rep.Load()
	if r == nil || s.Machine() == nil {
		return false
	}
	st := r.Status()
	return st.Stopped == nil && !st.LogOnly && st.Applied >= replica.GenesisIndex && !r.DiskRestored()
}
