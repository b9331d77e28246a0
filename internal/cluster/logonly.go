package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A replica with an intact log but corrupt or missing storage becomes log-only: it keeps voting and appending under its
// id (see replica.Config.LogOnly) while it fetches a snapshot from another server. A stream therefore survives storage
// corruption on most of its replicas, if the logs and one copy of the state are intact.
//
//	write the health record -> close and quarantine the storage -> open log-only -> ask each member in turn
//	for a snapshot -> install it into new storage -> remove the record -> reopen
//
// While the record exists, the storage is ignored, so after a crash the replica requests a snapshot again.
const (
	sourceTimeout = 5 * time.Second // if the chosen member is silent this long, another is tried
)

// advanceLogOnly takes the next repair step for a log-only replica. The reconciler calls it periodically.
func (rp *repairer) advanceLogOnly(s *Stream, j *repairJob) {
	if rp.replayFromGenesis(s, j) {
		return
	}
	r, err := s.runLogOnly(j.id)
	switch {
	case err != nil && isLoss(err):
		rp.markLost(s, j.id, fmt.Errorf("%w: the replica's log is unusable (%v), and so is its stored state (%v)", replica.ErrLost, err, s.health.get().Cause))
		return
	case err != nil:
		return // The server is shutting down or cannot write its log.
	}
	if rp.ledger.Tight() {
		s.shard.Call(r.GiveUpKept)
	}
	s.shard.Call(r.Compact)
	if j.rebuilding == nil || !j.rebuilding.received.Load() {
		rp.requestSnapshot(s, j, r)
	}
}

// runLogOnly starts the log-only member, unless it has been started.
func (s *Stream) runLogOnly(id uint64) (*replica.Replica, error) {
	if r := s.rep.Load(); r != nil {
		return r, r.Status().Stopped
	}
	err := s.start(replica.Config{ID: id, LogOnly: true, NoAppends: isDisplaced(s.health.get())})
	return s.rep.Load(), err
}

// replayFromGenesis rebuilds a replica's state by replaying its log, if the log reaches back to the creation of the
// group. It returns false if the replica needs a snapshot instead.
func (rp *repairer) replayFromGenesis(s *Stream, j *repairJob) bool {
	st, ok := rp.host.Log.State(s.id)
	if !ok || st.Damage != nil || !s.Assignment().Founded(j.id) || st.First > replica.GenesisIndex+1 || j.rebuilding != nil {
		return false
	}
	// A replica that an operator has discarded must copy the one that was kept, unless all were discarded. One that has
	// outgrown its disk would fill it again.
	mayHaveState := func(r meta.Replica) bool { return r.ID != j.id && !s.stateless.has(r.ID) }
	discarded := consistency.DisagreementOf(rp.host.Records.Get(engineName(s.id, j.id)).Text) == consistency.ContentsDiffer
	if (discarded || isOutgrown(s.health.get())) && slices.ContainsFunc(s.members(), mayHaveState) {
		return false
	}
	if rp.handle(s, repair.Event{Kind: repair.StateRebuilt, Replica: j.id}) == nil {
		s.logger().Info("Rebuilding replica from its complete log", "replica", j.id)
		rp.resume(s)
	}
	return true
}

// requestSnapshot tells all members that this replica has its Raft log but has lost its state, and requests a snapshot
// from one of them.
func (rp *repairer) requestSnapshot(s *Stream, j *repairJob, r *replica.Replica) {
	if x := j.rebuilding; x != nil && isDisplaced(s.health.get()) && rp.peers.Responsive(x.from) {
		// Leave a retry to the leader's Raft at first, because it keeps the entries that follow its snapshot.
		j.from, j.sourceSeen = 0, time.Now()
	}
	if time.Since(j.sourceSeen) > sourceTimeout {
		j.from = 0
		if may := rp.snapshotSources(s); len(may) > 0 {
			j.from, j.sourceSeen = may[j.asked%len(may)], time.Now()
			if lead := s.leader(); j.asked == 0 && slices.Contains(may, lead) {
				j.from = lead // The leader has the newest state.
			}
			j.asked++
			s.shard.Call(func() {
				r.GiveUpKept()
				r.KeepLog(r.ID())
			})
		}
	}
	for _, m := range s.members() {
		if m.Server != rp.host.ServerID() {
			f := repairFrame{Group: uint64(s.id), Member: j.id, LogOnly: true, State: m.Server == j.from}
			f.send(rp.peers, m.Server)
		}
	}
}

// snapshotSources lists the reachable servers that may have the stream's state.
func (rp *repairer) snapshotSources(s *Stream) (all []uint64) {
	for _, m := range s.members() {
		if m.Server != rp.host.ServerID() && rp.peers.Reachable(m.Server) && !s.stateless.has(m.ID) {
			all = append(all, m.Server)
		}
	}
	return all
}

// sendSnapshot starts sending the local replica's state to a log-only member, and reports whether a transfer is in
// flight. Any intact state is acceptable, not only the leader's.
func (rp *repairer) sendSnapshot(g *group, r *replica.Replica, to, member uint64) bool {
	st := r.Status()
	if r.LogOnly() || st.Stopped != nil || st.Applied < replica.GenesisIndex {
		return false
	}
	id := r.ID()
	m := &pb.Message{Type: pb.MsgSnap.Enum(), From: &id, To: &member, Term: &st.Term}
	wanted := func() error {
		if stopped := r.Status().Stopped; stopped != nil {
			return fmt.Errorf("the replica stopped: %w", stopped)
		}
		return nil
	}
	err := rp.snapshots.begin(g, r, to, m, wanted, func(error) {})
	return err == nil || errors.Is(err, errStateUnderWay)
}

// rebuildRequest is a snapshot for a log-only replica. The goroutine that receives it borrows the replica's storage from
// the reconciler, with beginRebuild, and returns it with finishRebuild.
type rebuildRequest struct {
	s        *Stream
	member   uint64
	from     uint64           // the sending server
	replaces *storage.Applied // if set, the replica must first discard its state for a snapshot at this position
	granted  chan error
	finished chan *rebuildRequest
	received atomic.Bool // the snapshot has arrived and is verified, so no other needs to be requested

	// Set by beginRebuild.
	j     *repairJob
	r     *replica.Replica // the log-only member
	l     *local
	store storage.Store

	err error // of the transfer and the installation
}

// receiveLogOnly stores a snapshot in new storage, and hands that to the reconciler.
func (s *snapshots) receiveLogOnly(in *inbound, replaces *storage.Applied) error {
	x := &rebuildRequest{s: in.g.stream, member: in.r.ID(), from: in.arrival.From, replaces: replaces, granted: make(chan error, 1)}
	select {
	case s.forLogOnly <- x:
	case <-s.host.Ctx.Done():
		return s.host.Ctx.Err()
	}
	if err := <-x.granted; err != nil {
		return err
	}
	in.r = x.r
	err := x.install(in)
	x.err = err
	select {
	case x.finished <- x:
	case <-s.host.Ctx.Done():
		if x.l.engine != nil {
			x.s.report(x.l.engine.Close())
		}
	}
	return err
}

// beginRebuild lends a log-only replica's storage to an arriving snapshot, or refuses it. The reconciler calls it.
func (rp *repairer) beginRebuild(x *rebuildRequest) (err error) {
	if x.replaces != nil {
		rp.displace(x.s, x.member, *x.replaces)
	}
	s, j := x.s, rp.job(x.s)
	if j == nil || j.state != repair.LogOnly || j.id != x.member || s.gone.Load() || j.rebuilding != nil || !s.health.get().Established() {
		return errors.New("the snapshot is no longer needed")
	}
	x.r, err = s.runLogOnly(j.id)
	if err != nil {
		return err
	}
	if x.store, err = rp.stores.get(storeOf(s.Config())); err != nil {
		j.sourceSeen = time.Time{}
		return err
	}
	x.j, x.l, x.finished = j, s.newLocal(j.id), rp.rebuilt
	j.rebuilding = x
	return nil
}

// install replaces the replica's storage with the arriving snapshot.
func (x *rebuildRequest) install(in *inbound) error {
	l := x.l
	err := x.store.Drop(l.name)
	if err != nil {
		return err
	}
	if l.engine, err = x.store.Open(l.name, engineOptions(x.s.Config())); err != nil {
		return err
	}
	if l.machine, err = stream.Open(l.engine, replica.Entry{}); err != nil {
		return err
	}
	staged, _, err := in.stage(l.machine)
	if err != nil {
		return err
	}
	defer staged.Discard()
	x.received.Store(true)
	if err := replica.Fits(in.s.host.Log, x.s.id, replica.Entry(staged.Applied())); err != nil {
		return err
	}
	return l.machine.InstallStaged(staged)
}

// finishRebuild reopens a log-only replica with its rebuilt storage. The reconciler calls it.
func (rp *repairer) finishRebuild(x *rebuildRequest) {
	s, j, err := x.s, x.j, x.err
	j.rebuilding = nil
	if !s.gone.Load() && rp.job(s) == j && x.received.Load() { // The sender logs and retries a failed transfer.
		expected := isMemoryRestart(s.health.get().Cause) // It has had its one log line.
		if err == nil {
			s.closeReplica() // Keeps the log from changing.
			err = replica.Fits(rp.host.Log, s.id, x.l.machine.Applied())
		}
		if err == nil {
			err = rp.handle(s, repair.Event{Kind: repair.StateRebuilt, Replica: j.id})
		}
		if err == nil {
			s.local.Store(x.l)
			if !expected {
				s.logger().Info("Rebuilt replica from a snapshot", "replica", j.id, "index", x.l.machine.Applied().Index)
			}
			rp.resume(s)
			return
		}
		j.sourceSeen = time.Time{} // Another member may have a newer snapshot.
		s.logger().Error("Failed to rebuild replica from a snapshot; retrying", "replica", j.id, "error", err)
	}
	if x.l.engine != nil {
		s.report(x.l.engine.Close())
	}
	s.report(rp.stores.dropStorage(x.l))
}
