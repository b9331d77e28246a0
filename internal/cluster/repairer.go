package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/wal"
)

const (
	repairEvery = 500 * time.Millisecond
	answersMax  = 256 // answers queued for the reconciler
)

// repairer drives the state machine of package repair: it turns failures of local replicas into events, and fetches the
// data for a repair from other servers. It runs on the reconciler's goroutine, except for receive and diverged.
type repairer struct {
	host      *host.Host
	peers     *peers.Peers
	registry  *registry
	stores    *stores
	snapshots *snapshots
	ledger    *quota.Ledger
	opener    opener

	diagnoser *quorumDiagnoser
	stranded  *strandedWatch
	jobs      map[wal.GroupID]*repairJob

	fullFollowers map[wal.GroupID]*fullFollower
	began         time.Time

	answers chan *repairFrame
	rebuilt chan *rebuildRequest
}

// opener is the repairer's view of the reconciler.
type opener interface {
	isCurrent() bool
	reopen(*Stream) error
	openEngine(*Stream, *local) error
}

// repairJob tracks the progress of one replica in one health state. It is not persisted.
type repairJob struct {
	id    uint64 // Raft id
	state repair.State
	since time.Time
	retry backoff

	// For a suspect or lost replica.
	log       *replica.LogRepair
	repaired  wal.Update // the result of the log repair
	led       time.Time  // when another member last reported that it leads
	requested time.Time  // when a replacement was last requested

	// For a log-only replica.
	rebuilding *rebuildRequest // the snapshot that is being received or installed, or nil
	asked      int             // number of members asked for a snapshot
	from       uint64          // the server asked most recently
	sourceSeen time.Time       // when that server was first asked, or last reported that it is sending
}

func newRepairer(h *host.Host, p *peers.Peers, reg *registry, st *stores, sn *snapshots, ledger *quota.Ledger, o opener, quorumLossAfter time.Duration) *repairer {
	rp := &repairer{
		host: h, peers: p, registry: reg, stores: st, snapshots: sn, ledger: ledger, opener: o,
		diagnoser: newQuorumDiagnoser(h, p, quorumLossAfter), jobs: make(map[wal.GroupID]*repairJob),
		answers: make(chan *repairFrame, answersMax), rebuilt: make(chan *rebuildRequest), began: time.Now(),
	}
	rp.stranded = newStrandedWatch(p, reg, rp.queue)
	return rp
}

// job returns the repair job for the local replica's current health state, or nil if the replica is healthy.
func (rp *repairer) job(s *Stream) *repairJob {
	switch h, j := s.health.get(), rp.jobs[s.id]; {
	case h.State == repair.Sound:
		delete(rp.jobs, s.id)
	case j == nil || j.id != h.Replica || j.state != h.State:
		rp.jobs[s.id] = &repairJob{id: h.Replica, state: h.State, since: time.Now()}
	}
	return rp.jobs[s.id]
}

// retryOpen retries opening a replica, with backoff. The error was logged on the first attempt.
func (rp *repairer) retryOpen(s *Stream, j *repairJob) {
	if j.retry.isDue(time.Now()) && rp.opener.reopen(s) == nil && s.health.state() == repair.Sound && s.rep.Load() != nil {
		s.logger().Info("Reopened replica")
	}
}

// resume reopens a replica that has become healthy.
func (rp *repairer) resume(s *Stream) {
	delete(rp.jobs, s.id)
	if err := rp.opener.reopen(s); err != nil {
		s.logger().Error("Failed to reopen replica", "error", err)
	}
}

// restore loads the health record, if any, of a replica that is about to be opened.
func (rp *repairer) restore(s *Stream, l *local) {
	r := rp.host.Records.Get(l.name)
	if r.State == repair.Sound || s.health.state() != repair.Sound {
		return
	}
	h := repair.Restore(l.id, r, recordedCause(rp.host.Records, l.name))
	s.health.now.Store(&h)
	logUnhealthy(s, &h)
	switch st, _ := rp.host.Log.State(s.id); {
	case r.State != repair.Suspect:
	case st.Damage == nil:
		rp.markLost(s, l.id, fmt.Errorf("%w: its log was found corrupt earlier, and the corruption can no longer be located", replica.ErrLost))
	case st.Damage.Unknown:
		rp.markLost(s, l.id, st.Damage)
	}
}

// opened handles the result of starting the Raft member.
func (rp *repairer) opened(s *Stream, id uint64, err error) {
	if err != nil {
		rp.failed(s, id, err)
		return
	}
	_ = rp.handle(s, repair.Event{Kind: repair.Opened, Replica: id}) // It has no actions.
}

// failed classifies the error that stopped a replica or kept it from opening, and updates the replica's health. A
// stream's only replica is not quarantined for corruption, because no other replica has the data.
func (rp *repairer) failed(s *Stream, id uint64, err error) {
	s.c.restoredDisk.suspect(s.name(), err)
	kind := repair.LogLost
	switch {
	case errors.Is(err, stream.ErrForeignData), errors.Is(err, errSoleLost): // Even the only replica: it must never be served.
	case !isLoss(err) || len(s.members()) == 1:
		kind = repair.Stopped
		s.report(rp.stores.keepSegment(s.newLocal(id), err))
	case rp.staysVoter(s, err):
		kind = repair.StateLost
	case isRepairable(err):
		kind = repair.EntriesLost
	}
	_ = rp.handle(s, repair.Event{Kind: kind, Replica: id, Cause: err}) // Retried by tick.
}

// markLost marks a replica as lost.
func (rp *repairer) markLost(s *Stream, id uint64, cause error) {
	_ = rp.handle(s, repair.Event{Kind: repair.LogLost, Replica: id, Cause: cause}) // Retried by tick.
}

// diverged records that a group's local member has diverged from the others. The member stays stopped until an operator
// chooses the correct replica.
func (rp *repairer) diverged(g *group, member uint64, why error) {
	if g.stream != nil {
		_ = rp.handle(g.stream, repair.Event{Kind: repair.Differs, Replica: member, Cause: why}) // Retried by tick.
	} else if err := rp.host.Records.Write(host.MetaRecord, repair.Record{State: repair.Diverged, Text: why.Error()}); err != nil {
		g.logger().Error("Failed to record replica divergence", "error", err)
	}
}

// removed clears the repair state of a replica that was replaced, or whose stream was deleted.
func (rp *repairer) removed(s *Stream, how repair.Kind) {
	if rp.handle(s, repair.Event{Kind: how, Replica: s.health.get().Replica}) == nil || how == repair.Deleted {
		delete(rp.jobs, s.id)
		rp.diagnoser.forget(s)
		rp.stranded.forget(s)
	}
}

// staysVoter reports whether a failed replica keeps voting while its state is rebuilt, which requires an intact log. An
// in-memory replica is normally replaced instead, so that the meta group learns of the loss. It stays a voter only if
// its group may have an even number of voters. If half of those restart, the other half still has the data, but is not
// a majority and could not commit a replacement.
func (rp *repairer) staysVoter(s *Stream, err error) bool {
	var log *wal.DamageError
	var engine *storage.CorruptError
	a := s.Assignment()
	even := len(a.Replicas) == 2 || mayBeEven(a)
	st, ok := rp.host.Log.State(s.id)
	return ok && st.Damage == nil && (storeOf(s.Config()) != storeMemory || even) &&
		!errors.Is(err, replica.ErrLost) && !errors.As(err, &log) &&
		(errors.Is(err, replica.ErrStateLost) || errors.As(err, &engine))
}

// handle passes an event to a replica's health state machine and performs the resulting actions. It logs each
// deterioration, and the first of consecutive failures.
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
		logUnhealthy(s, &h)
	}
	if err != nil && !s.health.logged {
		s.logger().Error("Failed to update replica files; retrying", "replica", cmp.Or(h.Replica, was.Replica), "error", err)
	}
	s.health.logged = err != nil
	return err
}

func logUnhealthy(s *Stream, h *repair.Health) {
	if isMemoryRestart(h.Cause) {
		s.logger().Info("Memory replica is empty after the restart; copying it from the other servers", "replica", h.Replica)
		return
	}
	if isDisplaced(h) {
		s.logger().Warn("Discarding an outdated memory replica, because its snapshot does not fit beside it", "replica", h.Replica)
		return
	}
	s.logger().Error("Replica is unhealthy", "replica", h.Replica, "error", healthError(h))
}

func (rp *repairer) act(s *Stream, h *repair.Health, a repair.Action) error {
	l := s.newLocal(h.Replica)
	switch a {
	case repair.WriteRecord:
		if err := rp.host.Records.Write(l.name, h.Record); err != nil {
			return err
		}
		s.report(rp.stores.keepSegment(l, h.Cause))
	case repair.RemoveRecord:
		return rp.host.Records.Remove(l.name)
	case repair.StopMember:
		s.closeReplica()
	case repair.ClearStorage:
		rp.closeDamaged(s)
		if isOutgrown(h) {
			return rp.stores.dropStorage(l)
		}
		return rp.stores.clearStorage(l)
	case repair.KeepStorage:
		if l.kind == storeMemory {
			return nil // It has no files.
		}
		if err := rp.stores.keepAside(l); err != nil {
			return err
		}
		s.logger().Info("Quarantined replica data until an operator removes it", "replica", l.id, "dir", filepath.Join(rp.host.Options.Dir, host.DamagedDir))
	case repair.DropStorage:
		if j := rp.jobs[s.id]; j == nil || j.rebuilding == nil { // Otherwise finishRebuild drops it.
			return rp.stores.dropStorage(l)
		}
	case repair.WriteEntries:
		return host.WriteLog(rp.host.Log, rp.jobs[s.id].repaired)
	case repair.ForceNewGroup:
		return rp.forceNewGroup(s, l, frozenOf(h).Remains.LastIndex)
	case repair.RemoveLog:
		rp.host.Log.Submit([]wal.Update{{Group: s.id, Remove: true}}, func(error) {})
	case repair.SyncLog:
		return host.WriteLog(rp.host.Log)
	}
	return nil
}

// forceNewGroup makes the local replica the only member of its Raft group. Earlier releases began a recovery from
// quorum loss by stopping the replica for good (repair.Frozen), and forceNewGroup finishes such a recovery. It fails if
// the log now ends before the index that the replica had reported to the other members.
func (rp *repairer) forceNewGroup(s *Stream, l *local, reported uint64) (err error) {
	defer func() {
		if l.engine != nil {
			err = errors.Join(err, l.engine.Close())
		}
	}()
	if err := rp.opener.openEngine(s, l); err != nil {
		return err
	}
	now, err := replica.RemainsOf(rp.host.Log, s.id, l.id, l.machine.Applied())
	if err != nil {
		return err
	}
	if now.LastIndex < reported {
		return fmt.Errorf("%w: its log ends at index %d, but it had reported index %d", replica.ErrLost, now.LastIndex, reported)
	}
	u, err := replica.ForceSingle(rp.host.Log, s.id, l.id, l.machine, l.machine.ApplyConf)
	l.machine.TakeFrozen().Release() // The log may have contained a Compare command.
	if err != nil {
		return err
	}
	return host.WriteLog(rp.host.Log, u)
}

// closeDamaged closes the storage of a replica that was found corrupt while running.
func (rp *repairer) closeDamaged(s *Stream) {
	l := s.local.Load()
	if l == nil {
		return
	}
	s.local.Store(nil) // Readers must release it before it is closed.
	s.c.opts.Hooks.StreamUpdated(s)
	if err := s.closeEngine(l); err != nil {
		s.logger().Debug("Failed to close corrupt storage", "error", err)
	}
}

// backoff schedules retries with exponentially growing delays.
type backoff struct {
	next time.Time
	wait time.Duration
}

const (
	backoffMin = 500 * time.Millisecond
	backoffMax = 30 * time.Second
)

// isDue reports whether a retry is due, and if so schedules the next one.
func (a *backoff) isDue(now time.Time) bool {
	if now.Before(a.next) {
		return false
	}
	a.wait = min(max(2*a.wait, backoffMin), backoffMax)
	a.next = now.Add(a.wait)
	return true
}

// queue hands an answer to the reconciler.
func (rp *repairer) queue(f *repairFrame) {
	select {
	case rp.answers <- f:
	default: // The query is repeated soon.
	}
}
