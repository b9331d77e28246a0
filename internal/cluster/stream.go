package cluster

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/tenant"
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

	// Reads bounds the clients' requests that wait for a read index.
	Reads tenant.Backlog

	admission admission
	gate      removalGate
	branch    atomic.Pointer[dueBranch] // nil unless the local replica is marked; see lossMarks
	purgedAt  atomic.Pointer[time.Time] // when the last page of a purge began on this server

	// maint is held during background work on the engine.
	maint sync.Mutex

	adopting    atomic.Bool // see continuePasses
	configuring atomic.Bool // a change of configuration is on its way through the log
	expiry      expiry
	markers     markerWork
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

// ErrNoReplica says that this server has no replica of the stream to read from.
var ErrNoReplica = errors.New("cluster: no replica of the stream on this server")

// hasNoReplica reports whether this server is not meant to have a replica.
func (s *Stream) hasNoReplica() bool {
	_, ok := s.Assignment().On(s.c.ServerID())
	return !ok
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

// UsableMachine is Machine for callers that can turn to another server. It returns nil while the local replica awaits a
// snapshot, because its machine is empty or outdated for as long as the transfer takes.
func (s *Stream) UsableMachine() *stream.Stream {
	if s.awaitsSnapshot() {
		return nil
	}
	return s.Machine()
}

// awaitsSnapshot reports whether the local replica is empty, is receiving a snapshot, or is far behind its leader. A
// replica whose snapshot is queued or was refused can tell only by its lag.
func (s *Stream) awaitsSnapshot() bool {
	r := s.rep.Load()
	return r != nil && r.Status().Applied < replica.GenesisIndex || s.receivesSnapshot() ||
		!s.c.view().Prompt() && s.Progress() == progress.Behind
}

// receivesSnapshot reports whether a snapshot is arriving, and another server leads.
func (s *Stream) receivesSnapshot() bool {
	return s.receiving.Load() > 0 && s.leader() != 0 && s.leader() != s.c.ServerID()
}
