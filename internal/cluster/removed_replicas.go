package cluster

import (
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/wal"
)

// removedReplicas tracks the local data of replicas that the meta group has removed, until that data is deleted.
// Usually the replica is open and is deleted immediately. After a crash or an outage, however, a server may apply the
// removal before it opens the replica, and deletion may fail on a faulty or full disk. Data is deleted only if a
// removal names it, never just because it is unknown.
//
// A meta group checkpoint waits until all such data is deleted, because after a crash only the Raft log records the
// removals.
type removedReplicas struct {
	all   []*meta.Stream // assignments from before the removal; owned by the reconciler
	begun uint64         // rounds started; owned by the reconciler and published in round
	round atomic.Uint64
	done  atomic.Uint64 // the last round whose deletions are all durable
}

// take starts a new round of deletions, adding the replicas that the meta group has removed since the previous round.
func (l *removedReplicas) take(m *meta.Machine) {
	l.begun++
	l.round.Store(l.begun)
	l.all = append(l.all, m.TakeLeft()...)
}

// deleteRemoved deletes the local data of replicas that the meta group has removed. Failed deletions are retried on a
// later call. Once all deletions are durable, the meta group may checkpoint again; see removedReplicas.
func (rc *reconciler) deleteRemoved() {
	l := &rc.removed
	if rc.c.Ctx.Err() != nil || len(l.all) == 0 && l.done.Load() == l.begun {
		return
	}
	if len(l.all) > 0 && !rc.caughtUp.Load() {
		return // A removal replayed after a restart must not delete the log of a replica assigned since.
	}
	l.all = slices.DeleteFunc(l.all, func(was *meta.Stream) bool {
		err := rc.deleteReplicas(was)
		if err != nil {
			rc.c.opts.Logger.Debug("Failed to delete a removed replica", "account", was.Account, "stream", was.Config.Name, "error", err)
		}
		return err == nil
	})
	if len(l.all) > 0 {
		return
	}
	round := l.begun
	rc.c.Log.Submit(nil, func(err error) { // Completes after all earlier submissions.
		if err == nil {
			l.done.Store(round)
		}
	})
}

// isReconciled reports whether this server has acted on every change in its copy of the meta group state, including the
// deletion of removed replicas.
func (rc *reconciler) isReconciled() bool {
	return !rc.c.Meta().HasChanges() && !rc.backlog.Load() && rc.removed.done.Load() == rc.removed.round.Load()
}

// abandoned reports whether a stream was deleted while it had no quorum without this server. The operator could not
// know then that this server would return, so its replica is quarantined instead of deleted.
func (rc *reconciler) abandoned(group wal.GroupID) bool {
	self := rc.c.Meta().Server(rc.c.ServerID())
	return self != nil && slices.Contains(self.Abandoned, uint64(group))
}

// deleteReplicas takes a stream's previous assignment, and deletes the data of each local replica in it that the
// current assignment no longer has.
func (rc *reconciler) deleteReplicas(was *meta.Stream) error {
	group := wal.GroupID(was.Group)
	if rc.abandoned(group) {
		rc.swept = false // quarantineOrphans will move its data.
		return nil
	}
	now := &meta.Stream{} // The locally reconciled assignment, which may lag the meta group.
	if g := rc.c.group(group); g != nil {
		now = g.stream.Assignment()
	}
	for _, r := range was.Members() {
		if r.Server != rc.c.ServerID() || slices.Contains(now.Members(), r) {
			continue
		}
		_, logged := rc.c.Log.State(group)
		if _, here := now.On(r.Server); logged && !here {
			rc.c.Log.Submit([]wal.Update{{Group: group, Remove: true}}, func(error) {})
		}
		l := &local{id: r.ID, kind: storeOf(&was.Config), name: engineName(group, r.ID)}
		remove := rc.c.stores.dropStorage
		if l.kind == storeFile && rc.c.Records.Get(l.name).State.KeepsStorage() {
			remove = rc.c.stores.keepAside
		}
		err := remove(l)
		rc.c.stores.sweeps.NoteRemoval()
		if err != nil {
			return err
		}
	}
	return nil
}
