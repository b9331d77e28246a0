package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A replica whose storage is damaged or gone, and whose log is whole, is log-only: it goes on to vote and to append
// under its id (see replica.Config.LogOnly), and gets the state from another server. So a stream whose log is there
// goes on although most of its replicas have a damaged storage, as long as one has a good one.
//
//	record, durably -> close it, put the storage aside -> open it log-only -> ask one member after another
//	-> a state has come: into a new storage -> remove the record -> open it with that
//
// As long as there is the record, whatever lies in the storage's place is not used: a crash makes it ask again.
const (
	stateSign = 5 * time.Second // if the member that was asked is silent this long, another is asked
)

// tendLogOnly takes what step a log-only replica needs next. The reconciler calls it now and then.
func (rp *repairer) tendLogOnly(s *Stream, j *repairJob) {
	if rp.startsOver(s, j) {
		return
	}
	r := s.rep.Load()
	var err error
	if r == nil {
		err = s.start(replica.Config{ID: j.id, LogOnly: true})
		r = s.rep.Load()
	} else {
		err = r.Status().Stopped
	}
	switch {
	case err != nil && isLoss(err):
		rp.lose(s, j.id, fmt.Errorf("%w: its log: %v; its state: %v", replica.ErrLost, err, s.health.get().Cause))
		return
	case err != nil:
		return // This server ends, or cannot write its log any more.
	}
	if rp.ledger.Tight() {
		s.shard.Call(r.GiveUpKept)
	}
	s.shard.Call(r.Compact)
	if !j.rebuilding {
		rp.askForState(s, j, r)
		if stateIsGone(s, j.id) && rp.opener.isCurrent() && !rp.peers.Understands(meta.FormatRefound) { // Otherwise strandedWatch sees to it.
			rp.lose(s, j.id, errStateGone)
		}
	}
}

var errStateGone = fmt.Errorf("%w: the stream is stored in memory, and no other replica has its state", replica.ErrLost)

// stateIsGone reports whether a stream is kept in memory and none of its other replicas has the state.
func stateIsGone(s *Stream, self uint64) bool {
	a := s.Assignment()
	return storeOf(&a.Config) == storeMemory && !slices.ContainsFunc(a.Replicas, func(r meta.Replica) bool {
		return r.ID != self && !s.stateless.has(r.ID) && !slices.Contains(a.Lost, r.ID)
	})
}

// startsOver opens a replica whose log reaches back to the beginning of the group: that is all it needs.
func (rp *repairer) startsOver(s *Stream, j *repairJob) bool {
	st, ok := rp.host.log.State(s.id)
	if !ok || st.Damage != nil || !s.Assignment().Founded(j.id) || st.First > replica.GenesisIndex+1 || j.rebuilding {
		return false
	}
	if rp.handle(s, repair.Event{Kind: repair.StateRebuilt, Replica: j.id}) == nil {
		s.logger().Info("Rebuilding replica from its complete log", "replica", j.id)
		rp.resume(s)
	}
	return true
}

// askForState tells all members that this one is log-only, and asks one of them for the state.
func (rp *repairer) askForState(s *Stream, j *repairJob, r *replica.Replica) {
	if time.Since(j.sign) > stateSign {
		j.from = 0
		if may := rp.withState(s); len(may) > 0 {
			j.from, j.sign = may[j.asked%len(may)], time.Now()
			if lead := s.leader(); j.asked == 0 && slices.Contains(may, lead) {
				j.from = lead // It has the newest.
			}
			j.asked++
			s.shard.Call(func() {
				r.GiveUpKept()
				r.KeepLog(r.ID())
			})
		}
	}
	for _, m := range s.members() {
		if m.Server != rp.host.id.server {
			f := repairFrame{Group: uint64(s.id), Member: j.id, LogOnly: true, State: m.Server == j.from}
			f.send(rp.peers, m.Server)
		}
	}
}

// withState lists the servers that may have a state of the stream and can be reached.
func (rp *repairer) withState(s *Stream) (all []uint64) {
	for _, m := range s.members() {
		if m.Server != rp.host.id.server && rp.peers.reachable(m.Server) && !s.stateless.has(m.ID) {
			all = append(all, m.Server)
		}
	}
	return all
}

// sendState begins to send the state of the replica here to a log-only one, and reports whether that is under way. Any
// state will do that is good.
func (rp *repairer) sendState(g *group, r *replica.Replica, to, member uint64) bool {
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

// rebuild puts a state into a new storage, in the background. The reconciler calls it.
func (rp *repairer) rebuild(x *arrivedState) {
	s, j := x.s, rp.job(x.s)
	if j == nil || j.state != repair.LogOnly || j.id != x.r.ID() || s.gone.Load() || j.rebuilding || !s.health.get().Established() {
		x.a.Done(errors.New("the snapshot is no longer needed"))
		return
	}
	store, err := rp.stores.get(storeOf(s.Config()))
	if err == nil {
		err = replica.Fits(rp.host.log, s.id, replica.Entry{Index: x.at.GetIndex(), Term: x.at.GetTerm()})
	}
	if err != nil {
		x.a.Done(err)
		j.sign = time.Time{} // Somebody else may have a better one.
		return
	}
	j.rebuilding = true
	l := s.newLocal(j.id)
	rp.host.wg.Go(func() {
		err := rp.fill(s, l, store, x.a.Path)
		x.a.Done(err)
		select {
		case rp.rebuilt <- &rebuiltState{s: s, j: j, l: l, err: err}:
		case <-rp.host.ctx.Done():
			if l.engine != nil {
				s.report(l.engine.Close())
			}
		}
	})
}

// fill makes a storage of a state, durably.
func (rp *repairer) fill(s *Stream, l *local, store storage.Store, path string) error {
	err := store.Drop(l.name)
	if err != nil {
		return err
	}
	if l.engine, err = store.Open(l.name, engineOptions(s.Config())); err != nil {
		return err
	}
	if l.machine, err = stream.Open(l.engine, replica.Entry{}); err != nil {
		return err
	}
	f, err := rp.host.opts.FS.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return l.machine.InstallSnapshot(f)
}

// regain opens a replica that was log-only with the state that it has now. The reconciler calls it.
func (rp *repairer) regain(x *rebuiltState) {
	s, j, err := x.s, x.j, x.err
	if !s.gone.Load() && rp.job(s) == j {
		j.rebuilding = false
		if err == nil {
			s.closeReplica() // So that its log stays as it is.
			err = replica.Fits(rp.host.log, s.id, x.l.machine.Applied())
		}
		if err == nil {
			err = rp.handle(s, repair.Event{Kind: repair.StateRebuilt, Replica: j.id})
		}
		if err == nil {
			s.local.Store(x.l)
			s.logger().Info("Rebuilt replica from a snapshot", "replica", j.id, "index", x.l.machine.Applied().Index)
			rp.resume(s)
			return
		}
		j.sign = time.Time{}
		s.logger().Error("Failed to rebuild replica from a snapshot; retrying", "replica", j.id, "error", err)
	}
	if x.l.engine != nil {
		err = x.l.engine.Close()
	}
	s.report(errors.Join(err, rp.stores.dropStorage(x.l)))
}
