package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/wal"
)

const (
	repairEvery = 500 * time.Millisecond
	answersMax  = 256 // answers that wait for the reconciler
)

// repairer is the loop around package repair: it turns what happens to this server's replicas into events, and gets from other
// servers what a repair needs. It runs on the reconciler's goroutine, except for receive and diverged.
type repairer struct {
	host      *host
	peers     *peers
	registry  *registry
	stores    *stores
	snapshots *snapshots
	ledger    *quota.Ledger
	opener    opener

	surveyor *surveyor
	stranded *strandedWatch
	jobs     map[wal.GroupID]*repairJob

	answers chan *repairFrame
	rebuilt chan *rebuiltState
}

// opener is what the repairer needs of the reconciler.
type opener interface {
	isCurrent() bool
	reopen(*Stream) error
	openEngine(*Stream, *local) error
}

// repairJob is the progress of one replica in one state. A restart begins it again.
type repairJob struct {
	id    uint64 // Raft id
	state repair.State
	since time.Time
	retry backoff

	// Of a suspect or lost replica.
	log       *replica.LogRepair
	repaired  wal.Update // its result
	led       time.Time  // when another member last reported that it leads
	requested time.Time  // when a replacement was last asked for

	// Of a log-only replica.
	rebuilding bool      // a state is being put into a new storage
	asked      int       // how many members were asked for theirs
	from       uint64    // the server of the last one
	sign       time.Time // when it was first asked, or last reported that it is sending
}

func newRepairer(h *host, p *peers, reg *registry, st *stores, sn *snapshots, ledger *quota.Ledger, o opener) *repairer {
	rp := &repairer{
		host: h, peers: p, registry: reg, stores: st, snapshots: sn, ledger: ledger, opener: o,
		surveyor: newSurveyor(h, p), jobs: make(map[wal.GroupID]*repairJob),
		answers: make(chan *repairFrame, answersMax), rebuilt: make(chan *rebuiltState),
	}
	rp.stranded = newStrandedWatch(p, reg, rp.queue)
	return rp
}

// job gives the job for the present state of a replica, nil if it is sound.
func (rp *repairer) job(s *Stream) *repairJob {
	switch h, j := s.health.get(), rp.jobs[s.id]; {
	case h.State == repair.Sound:
		delete(rp.jobs, s.id)
	case j == nil || j.id != h.Replica || j.state != h.State:
		rp.jobs[s.id] = &repairJob{id: h.Replica, state: h.State, since: time.Now()}
	}
	return rp.jobs[s.id]
}

// openAgain retries to open a replica. Why that failed was logged the first time.
func (rp *repairer) openAgain(s *Stream, j *repairJob) {
	if j.retry.isDue(time.Now()) && rp.opener.reopen(s) == nil && s.health.state() == repair.Sound && s.rep.Load() != nil {
		s.logger().Info("Reopened replica")
	}
}

// resume opens a replica that has become sound.
func (rp *repairer) resume(s *Stream) {
	delete(rp.jobs, s.id)
	if err := rp.opener.reopen(s); err != nil {
		s.logger().Error("Failed to reopen replica", "error", err)
	}
}

// restore takes up the record of a replica that is about to be opened, if it has one.
func (rp *repairer) restore(s *Stream, l *local) {
	r := rp.host.records.Get(l.name)
	if r.State == repair.Sound || s.health.state() != repair.Sound {
		return
	}
	h := repair.Restore(l.id, r, recordedCause(rp.host.records, l.name))
	s.health.now.Store(&h)
	s.logger().Error("Replica is unhealthy", "replica", l.id, "error", explain(&h))
	switch st, _ := rp.host.log.State(s.id); {
	case r.State != repair.Suspect:
	case st.Damage == nil:
		rp.lose(s, l.id, fmt.Errorf("%w: its log was found corrupt earlier, and the corruption can no longer be located", replica.ErrLost))
	case st.Damage.Unknown:
		rp.lose(s, l.id, st.Damage)
	}
}

// opened takes the outcome of starting the Raft member.
func (rp *repairer) opened(s *Stream, id uint64, err error) {
	if err != nil {
		rp.failed(s, id, err)
		return
	}
	_ = rp.handle(s, repair.Event{Kind: repair.Opened, Replica: id}) // It has no actions.
}

// failed classifies the error with which a replica has stopped, or did not open. The only replica of a stream is never quarantined:
// no other has the data.
func (rp *repairer) failed(s *Stream, id uint64, err error) {
	s.c.rollbacks.suspect(s.name(), err)
	kind := repair.LogLost
	switch {
	case errors.Is(err, stream.ErrForeignData), errors.Is(err, errSoleLost): // Even the only replica: it must never be served.
	case !isLoss(err) || len(s.members()) == 1:
		kind = repair.Stopped
	case rp.staysVoter(s, err):
		kind = repair.StateLost
	case suspect(err):
		kind = repair.EntriesLost
	}
	_ = rp.handle(s, repair.Event{Kind: kind, Replica: id, Cause: err}) // Retried by tend.
}

// lose gives a replica up.
func (rp *repairer) lose(s *Stream, id uint64, cause error) {
	_ = rp.handle(s, repair.Event{Kind: repair.LogLost, Replica: id, Cause: cause}) // Retried by tend.
}

// diverged records that the local member of a group has to stay stopped until an operator has chosen.
func (rp *repairer) diverged(g *group, member uint64, why error) {
	if g.stream != nil {
		_ = rp.handle(g.stream, repair.Event{Kind: repair.Differs, Replica: member, Cause: why}) // Retried by tend.
	} else if err := rp.host.records.Write(metaRecord, repair.Record{State: repair.Diverged, Text: why.Error()}); err != nil {
		g.logger().Error("Failed to record replica divergence", "error", err)
	}
}

// removed ends what was wrong with a replica that was replaced, or whose stream was deleted.
func (rp *repairer) removed(s *Stream, how repair.Kind) {
	if rp.handle(s, repair.Event{Kind: how, Replica: s.health.get().Replica}) == nil || how == repair.Deleted {
		delete(rp.jobs, s.id)
		rp.surveyor.forget(s)
		rp.stranded.forget(s)
	}
}

// staysVoter reports whether all that a replica lost is its state. One in memory is replaced instead, which lets the meta
// group count how many are gone; unless the number of voters may be even: half of them have all data, and are no majority to replace the rest.
func (rp *repairer) staysVoter(s *Stream, err error) bool {
	var log *wal.DamageError
	var engine *storage.CorruptError
	a := s.Assignment()
	even := len(a.Replicas) == 2 || rp.peers.Understands(meta.FormatRefound) && (len(a.Replicas)%2 == 0 || len(a.Target())%2 == 0)
	st, ok := rp.host.log.State(s.id)
	return ok && st.Damage == nil && (storeOf(s.Config()) != storeMemory || even) &&
		!errors.Is(err, replica.ErrLost) && !errors.As(err, &log) &&
		(errors.Is(err, replica.ErrStateLost) || errors.As(err, &engine))
}

// rebuiltState is the outcome of putting a state into a new storage.
type rebuiltState struct {
	s   *Stream
	j   *repairJob
	l   *local
	err error
}

// handle gives an event to the machine of a replica and carries out its actions. It logs a change for the worse, and the first of a
// series of failures.
func (rp *repairer) handle(s *Stream, e repair.Event) error {
	s.health.mu.Lock()
	defer s.health.mu.Unlock()
	was := s.health.get()
	h, err := was.Run(e, func(h repair.Health, a repair.Action) error {
		s.health.now.Store(&h)
		return rp.act(s, &h, a)
	})
	s.health.now.Store(&h)
	if h.State != was.State && (h.State == repair.LogOnly || h.State.NeedsLog()) {
		s.logger().Error("Replica is unhealthy", "replica", h.Replica, "error", explain(&h))
	}
	if err != nil && !s.health.logged {
		s.logger().Error("Failed to update replica files; retrying", "replica", cmp.Or(h.Replica, was.Replica), "error", err)
	}
	s.health.logged = err != nil
	return err
}

func (rp *repairer) act(s *Stream, h *repair.Health, a repair.Action) error {
	l := s.newLocal(h.Replica)
	switch a {
	case repair.WriteRecord:
		if err := rp.host.records.Write(l.name, h.Record); err != nil {
			return err
		}
		s.report(rp.stores.keepSegment(l, h.Cause))
	case repair.RemoveRecord:
		return rp.host.records.Remove(l.name)
	case repair.StopMember:
		s.closeReplica()
	case repair.ClearStorage:
		rp.closeDamaged(s)
		return rp.stores.clearStorage(l)
	case repair.KeepStorage:
		if err := rp.stores.keepAside(l); err != nil {
			return err
		}
		s.logger().Info("Quarantined replica data until an operator removes it", "replica", l.id, "dir", filepath.Join(rp.host.opts.Dir, damagedDir))
	case repair.DropStorage:
		if j := rp.jobs[s.id]; j == nil || !j.rebuilding { // Otherwise regain drops it.
			return rp.stores.dropStorage(l)
		}
	case repair.WriteEntries:
		return writeLog(rp.host.log, rp.jobs[s.id].repaired)
	case repair.ForceNewGroup:
		return rp.forceNewGroup(s, l, frozenOf(h).Remains.LastIndex)
	case repair.RemoveLog:
		rp.host.log.Submit([]wal.Update{{Group: s.id, Remove: true}}, func(error) {})
	case repair.SyncLog:
		return writeLog(rp.host.log)
	}
	return nil
}

// forceNewGroup makes a frozen replica the only member of its group. reported is where it said that its log ends.
func (rp *repairer) forceNewGroup(s *Stream, l *local, reported uint64) (err error) {
	defer func() {
		if l.engine != nil {
			err = errors.Join(err, l.engine.Close())
		}
	}()
	if err := rp.opener.openEngine(s, l); err != nil {
		return err
	}
	now, err := replica.RemainsOf(rp.host.log, s.id, l.id, l.machine.Applied())
	if err != nil {
		return err
	}
	if now.LastIndex < reported {
		return fmt.Errorf("%w: its log ends at index %d, but it had reported index %d", replica.ErrLost, now.LastIndex, reported)
	}
	u, err := replica.ForceSingle(rp.host.log, s.id, l.id, l.machine, l.machine.ApplyConf)
	l.machine.TakeFrozen().Release() // The log may have had a consistency check.
	if err != nil {
		return err
	}
	return writeLog(rp.host.log, u)
}

// closeDamaged closes the storage of a replica that ran until its storage was found damaged.
func (rp *repairer) closeDamaged(s *Stream) {
	l := s.local.Load()
	if l == nil {
		return
	}
	s.local.Store(nil) // Readers let go before it is closed.
	rp.host.opts.Hooks.StreamUpdated(s)
	if err := s.closeEngine(l); err != nil {
		s.logger().Debug("Failed to close corrupt storage", "error", err)
	}
}
