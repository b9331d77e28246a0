package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/losses"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
)

// restoredDisk detects that this server's disk was restored from a snapshot, and tracks the recovery. Evidence from any
// group or peer affects every replica, because all share the disk. A restored disk is recorded in the timeline
// file. It takes effect when replicas are opened (see replica.Config.DiskRestored), so a running server restarts. See
// docs/dev/adr/0020-rollbacks.md.
type restoredDisk struct {
	c       *Cluster
	pending atomic.Pointer[host.Restore] // timeline.Restore, for readers that must not wait for the disk
	seat    atomic.Uint64                // this server's meta group member id, if a peer has shown that the stored one is outdated; else 0

	mu       sync.Mutex // held while the timeline is written
	timeline host.Timeline
	opened   bool                     // the timeline and the log are open
	early    map[uint64]host.Progress // the progress that each peer reported before the timeline was open
	start    uint64                   // the last batch before this run
	recorded bool                     // this run is the last one in the timeline
	stopping bool                     // the restored disk was detected while replicas were running
}

// open loads the marks of known losses, and the timeline file, which records the server's starts so that a restored disk
// can be detected. It runs after the log is opened and before anything is written to the log.
func (rd *restoredDisk) open(id host.Identity) (err error) {
	c := rd.c
	if err = c.lossMarks.open(c.Host); err != nil || !c.Clustered() {
		return err
	}
	rd.mu.Lock()
	defer rd.mu.Unlock()
	if rd.timeline, err = host.LoadTimeline(c.opts.FS, c.opts.Dir, id); err != nil {
		return err
	}
	rd.start = c.Log.Batches()
	for server, p := range rd.early { // order: any evidence will do
		if cause := rd.check(server, p); cause != nil {
			if err := rd.record(cause, p); err != nil {
				return err
			}
		}
	}
	rd.opened, rd.early = true, nil
	if c.opts.TrustLocalData {
		c.opts.Logger.Warn("Protection against restored disk snapshots is off; restart without --trust-local-data as soon as the cluster has recovered")
		rd.timeline.Restore = nil
	}
	rd.pending.Store(rd.timeline.Restore)
	if len(rd.timeline.Runs) > 0 {
		rd.recordRun()
	}
	return nil
}

// recordRun adds this start of the server to the timeline file. If that fails, the next call of Progress retries. The
// caller holds the lock.
func (rd *restoredDisk) recordRun() {
	err := rd.replace(rd.timeline.WithRun(host.TimelineRun{ID: host.RandomID(), Start: rd.start}))
	rd.recorded = err == nil
	if err != nil {
		rd.c.opts.Logger.Debug("Failed to record this server start in the timeline file, which detects restored disks; retrying", "error", err)
	}
}

// replace writes t to the timeline file and makes it the current timeline. The caller holds the lock.
func (rd *restoredDisk) replace(t host.Timeline) error {
	if err := t.Save(rd.c.opts.FS, rd.c.opts.Dir); err != nil {
		return err
	}
	rd.timeline = t
	rd.pending.Store(t.Restore)
	return nil
}

// Progress returns how far this server has written its log. Peers remember the value in order to detect a restored
// disk. It is zero as long as the current server start cannot be saved in the timeline file.
func (rd *restoredDisk) Progress() host.Progress {
	c := rd.c
	enabled := c.Meta().Server(c.ServerID()) != nil
	rd.mu.Lock()
	defer rd.mu.Unlock()
	if enabled && !rd.recorded && !rd.stopping {
		rd.recordRun()
	}
	switch t := &rd.timeline; {
	case rd.recorded:
		return host.Progress{Run: t.LastRun(), RunID: t.Runs[len(t.Runs)-1].ID, Batches: c.Log.Batches()}
	case enabled || rd.stopping:
		return host.Progress{}
	}
	return host.Progress{RunID: c.Process, Batches: c.Log.Batches()}
}

// CheckRemembered checks the log progress that a peer last saw from this server, and stops the server if that reveals a
// restored disk. It is called during the handshake, before any Raft message from that peer is read.
func (rd *restoredDisk) CheckRemembered(server uint64, p host.Progress) {
	rd.mu.Lock()
	defer rd.mu.Unlock()
	if !rd.opened {
		if rd.early == nil {
			rd.early = make(map[uint64]host.Progress)
		}
		rd.early[server] = p
	} else if cause := rd.check(server, p); cause != nil {
		rd.stop(cause, p)
	}
}

// check returns an error if a peer remembers more log progress (p) than this server's disk has, which means that the
// disk was restored. The caller holds the lock.
func (rd *restoredDisk) check(server uint64, p host.Progress) error {
	end := rd.start
	if rd.recorded {
		end = rd.c.Log.Batches()
	}
	covered := rd.timeline.Covers(p, end)
	if p.Run == 0 {
		covered = p.RunID == rd.c.Process || p.Batches <= rd.start || slices.Contains(rd.timeline.Dismissed, p.RunID)
	}
	if covered || planted.RollbackIgnored.On() {
		return nil
	}
	return fmt.Errorf("server %q saw this server's log reach a position (run %d, log batch %d) that the data directory does not contain",
		rd.c.PeerName(server), p.Run, p.Batches)
}

// suspect checks whether the error that stopped a replica shows that this server's disk was restored, and if so
// calls stop.
func (rd *restoredDisk) suspect(group string, stopped error) {
	if errors.Is(stopped, replica.ErrDiskRestored) && rd.c.Clustered() && !planted.RollbackIgnored.On() {
		rd.mu.Lock()
		defer rd.mu.Unlock()
		rd.stop(fmt.Errorf("%s: %w", group, stopped), host.Progress{})
	}
}

// checkRecipient looks for evidence of a restored disk in a dropped Raft message that was addressed to member id to. A
// server's member id in the meta group increases only when the server itself requests a new one. So if the message is
// for a higher id than the one on disk, the disk has lost the record of that request.
func (rd *restoredDisk) checkRecipient(g *group, to uint64) {
	if r := g.rep.Load(); g.stream == nil && r != nil && to > r.ID() {
		rd.seat.Store(to)
	}
}

// superseded returns an error if the meta group knows this server by a later Raft member id than the one on disk, which
// shows that the disk was restored. The local Raft member cannot detect this, because peers send their messages to
// the later id and it receives none.
func (rd *restoredDisk) superseded() error {
	seat := rd.seat.Load()
	if seat == 0 {
		return nil
	}
	return fmt.Errorf("%w: this server has since rejoined as member %d", replica.ErrDiskRestored, seat)
}

// record logs a restored disk and saves it in the timeline file. The caller holds the lock.
func (rd *restoredDisk) record(cause error, p host.Progress) error {
	c := rd.c
	c.opts.Logger.Error("Data directory was restored from a snapshot", "dir", c.opts.Dir, "evidence", cause.Error())
	r := &host.Restore{Cause: cause.Error(), Detected: c.Clock.Latest(), Member: c.Identity().Member}
	if c.opts.TrustLocalData {
		r = nil
	}
	if err := c.lossMarks.addAll(losses.Mark{Cause: api.CauseDiskSnapshot, IfSole: true}); err != nil {
		return err
	}
	rd.recorded = false
	return rd.replace(rd.timeline.WithRestore(r, p))
}

// stop handles a restored disk that was detected while replicas are running. It stops the replicas, records the
// restore and restarts the server. With TrustLocalData, it only records the restore. The caller holds the lock.
func (rd *restoredDisk) stop(cause error, p host.Progress) {
	c := rd.c
	if !c.opts.TrustLocalData {
		rd.stopping = true
		for _, g := range c.groups() {
			if r := g.rep.Load(); r != nil {
				g.shard.Call(func() { g.shard.Close(r) })
			}
		}
	}
	if err := rd.record(cause, p); err != nil {
		c.Fail(fmt.Errorf("the data directory was restored from a snapshot (%v), and recording that failed: %w", cause, err))
	} else if rd.stopping {
		c.Fail(fmt.Errorf("the data directory was restored from a snapshot: %v; %w", cause, host.ErrRestart))
	}
}

// guardMeta enables restored-disk protection for the local meta group member. If that member diverges, it adopts the
// majority's history instead of stopping, because a stopped meta group would block all changes in the cluster. The
// member's previous state is kept for inspection, and streams that exist only in that state are quarantined.
func (rd *restoredDisk) guardMeta(cfg replica.Config) replica.Config {
	cfg.MajorityWins = true
	if r := rd.pending.Load(); r != nil && r.Member == cfg.ID {
		cfg.DiskRestored = true
		cfg.Confirm = func(voters []uint64) bool { return len(voters) > 1 } // The evidence came from another server.
	}
	return cfg
}

// guardStream enables restored-disk protection for the local member of a stream's group.
func (rd *restoredDisk) guardStream(s *Stream, cfg *replica.Config) {
	c := rd.c
	if !c.Clustered() || c.opts.TrustLocalData {
		return
	}
	restore := rd.pending.Load()
	member, restored := cfg.ID, rd.affects(cfg.ID)
	cfg.DiskRestored = restored
	cfg.Existed = restore != nil && storeOf(s.Config()) != storeMemory && s.Assignment().Created <= restore.Detected
	cfg.Confirm = func(voters []uint64) bool {
		return (c.reconciler.caughtUp.Load() || c.reconciler.isNew(member)) && confirms(s.Assignment(), voters, restored)
	}
}

// silences reports whether a replica must not send pre-votes, because its disk was restored and the meta group has not
// confirmed its set of voters. Other restored members would take a pre-vote as permission to vote; see
// meta.Stream.Deadlock.
func (rd *restoredDisk) silences(g *group, r *replica.Replica) bool {
	if g.stream == nil || !r.DiskRestored() {
		return false
	}
	conf := r.Status().Conf
	return !rd.c.reconciler.caughtUp.Load() || g.stream.Assignment().Outdated(slices.Concat(conf.GetVoters(), conf.GetVotersOutgoing()))
}

// affects reports whether the stream replica with the given Raft id has yet to recover from a restored disk.
func (rd *restoredDisk) affects(member uint64) bool {
	r := rd.pending.Load()
	return r != nil && !rd.c.reconciler.isNew(member) && (len(r.Replicas) == 0 || slices.Contains(r.Replicas, member))
}

// confirms reports whether the voters in a replica's Raft configuration are consistent with the stream's current
// assignment in the meta group.
func confirms(a *meta.Stream, voters []uint64, restored bool) bool {
	if !a.Outdated(voters) {
		return true
	}
	// The voters match neither the stream's replicas nor the target of its pending membership change (a.Plan). They may
	// still be valid, as the result of an earlier change that the pending one has superseded.
	return !restored && a.Plan != nil && !a.Plan.Absent
}

// lost checks a replica before it is opened. It returns an error if a restored disk has destroyed data that the replica
// cannot recover.
func (rd *restoredDisk) lost(s *Stream, l *local) error {
	a, r := s.Assignment(), rd.pending.Load()
	_, logged := rd.c.Log.State(s.id)
	if l.kind != storeMemory && !logged && a.SoleExisted(l.id) && rd.c.Clustered() && rd.c.reconciler.isCurrent() && a == rd.c.Meta().Stream(s.key) {
		return errSoleRestored
	}
	if r == nil || !rd.affects(l.id) {
		return nil
	}
	switch sole := len(a.Members()) == 1; {
	case l.kind == storeMemory && !sole: // Its log is its only data, so the others must count it as lost.
		return fmt.Errorf("%w: its log was restored from a disk snapshot", replica.ErrLost)
	// The stream has a single replica, and the disk was restored from a snapshot that is older than the stream. Without
	// an error, the replica would open as an empty stream.
	case l.kind != storeMemory && sole && !logged && a.Created <= r.Detected:
		return fmt.Errorf("%w: the disk was restored from a snapshot that is older than the stream, and %w", replica.ErrLost, errSoleLost)
	}
	return nil
}

var errSoleLost = errors.New("no other server has the data; start this server on a more recent copy of its data directory, or else restore the stream from a backup")

// updateRecovery updates the recorded list of replicas that have not yet recovered from a restored disk. It runs on the
// reconciler's goroutine.
func (rd *restoredDisk) updateRecovery() {
	c, was := rd.c, rd.pending.Load()
	if was == nil || !c.reconciler.caughtUp.Load() || c.metaGroup.rep.Load().DiskRestored() {
		return
	}
	now := &host.Restore{Cause: was.Cause, Detected: was.Detected}
	var sole []*Stream
	for _, s := range c.Streams() {
		on, here := s.Assignment().On(c.ServerID())
		switch r, h := s.rep.Load(), s.health.get(); {
		case !here || !rd.affects(on.ID):
		case h.State == repair.Lost && h.Established(): // Its record keeps it out.
		case r == nil || r.DiskRestored():
			now.Replicas = append(now.Replicas, on.ID)
		case len(s.members()) == 1 && storeOf(s.Config()) != storeMemory:
			sole = append(sole, s)
		}
	}
	if len(now.Replicas) == 0 {
		now = nil
	} else if len(now.Replicas) == len(was.Replicas) {
		return
	}
	rd.mu.Lock()
	defer rd.mu.Unlock()
	if rd.stopping {
		return
	}
	t := rd.timeline
	t.Restore = now
	if err := rd.replace(t); err != nil {
		c.opts.Logger.Debug("Cannot save the progress of the recovery from a restored disk; retrying", "error", err)
		return
	}
	for _, s := range sole {
		c.opts.Logger.Warn("The stream's only replica is on a restored disk; writes made after the disk snapshot are lost", "account", s.Account(), "stream", s.Name())
	}
	if now == nil {
		c.opts.Logger.Info("Recovered from a restored disk", "duration", time.Duration(c.Clock.Latest()-was.Detected).Round(time.Millisecond))
	}
}

// awaited returns an error for the health check if restored-disk protection is the reason why a replica has no leader.
// Otherwise it returns nil.
func (rd *restoredDisk) awaited(g *group, r *replica.Replica) error {
	st := r.Status()
	switch {
	case st.Stopped != nil || st.Leader != 0:
	case r.DiskRestored():
		return errors.New(`the data directory was restored from a snapshot, and the replica waits for the other members: see "Restore a disk snapshot or VM snapshot" in docs/recovery.md`)
	case g.stream != nil && len(st.Conf.GetVoters()) == 1 && rd.c.Clustered() && !rd.c.opts.TrustLocalData && !rd.c.reconciler.caughtUp.Load():
		return errors.New("no leader: the stream's only voting replica waits for the meta group to confirm that it is still a member; if the other servers cannot be started, restart this one with --trust-local-data")
	}
	return nil
}

var errSoleRestored = fmt.Errorf("%w: the data directory predates the stream's only replica, and %w", replica.ErrLost, errSoleLost)
