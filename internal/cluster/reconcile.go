package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/tenant"
	"github.com/cleatkv/cleat/internal/wal"
)

// reconcileLoop makes this server match the meta group's decisions. It alone opens, changes and
// drops streams, and sees after the replicas that are lost.
func (rc *reconciler) reconcileLoop() {
	ticker := time.NewTicker(cmp.Or(rc.c.opts.repairEvery, repairEvery))
	defer ticker.Stop()
	for {
		select {
		case <-rc.c.Ctx.Done():
			return
		case <-ticker.C:
			rc.c.markFormat(rc.c.Meta().Floor()) // Retry, because it may have failed on a full disk.
			rc.c.repairer.tick()
			rc.shareLosses()
			rc.releaseEvidence()
			rc.deleteRemoved()
			rc.quarantineOrphans()
			rc.c.restoredDisk.updateRecovery()
			rc.c.lossMarks.tick(rc.c.registry, rc.caughtUp.Load())
			continue
		case answer := <-rc.c.repairer.answers:
			rc.c.repairer.handleAnswer(answer)
			continue
		case x := <-rc.c.snapshots.forLogOnly:
			x.granted <- rc.c.repairer.beginRebuild(x)
			continue
		case x := <-rc.c.repairer.rebuilt:
			rc.c.repairer.finishRebuild(x)
			continue
		case <-rc.kick:
		}
		rc.c.markFormat(rc.c.Meta().Floor())
		if rc.heard.Swap(false) {
			rc.current.Store(true)
		}
		current := rc.current.Load() // Before the changes are taken, so that they are complete.
		rc.removed.take(rc.c.Meta()) // First: what is open of them is dropped with the changes.
		rc.takeChanges()
		if current {
			rc.changes.add(rc.postponed)
			rc.postponed = nil
		}
		rc.changes.beginRound()
		for rc.changes.due > 0 {
			if rc.c.Ctx.Err() != nil {
				return
			}
			rc.reconcileNext()
		}
		if rc.changes.empty() {
			rc.backlog.Store(false)
		} else {
			rc.wake()
		}
		rc.caughtUp.Store(current)
		rc.releaseEvidence()
		rc.deleteRemoved()
	}
}

// releaseEvidence lets the log delete segments once every loss that it has shown is recorded. A record may have failed to be written.
func (rc *reconciler) releaseEvidence() {
	pending := func(s *Stream) bool { return !s.health.get().Established() }
	if rc.caughtUp.Load() && !rc.recorded && !slices.ContainsFunc(rc.c.Streams(), pending) {
		rc.recorded = true
		rc.c.Log.LossesRecorded()
	}
}

// reconcile handles one stream. What cannot be removed of a replica that is to go does not stand in the way of the one that comes, see leftovers.
func (rc *reconciler) reconcile(k meta.Key) error {
	want := rc.c.Meta().Stream(k)
	if want != nil && want.Plan != nil {
		defer rc.c.placer.NotePlan()
	}
	have := rc.c.Stream(k.Account, k.Name)
	var dropped error
	if have != nil && (want == nil || want.Group != have.Assignment().Group) {
		dropped, have = rc.drop(have), nil
	}
	switch {
	case want == nil:
		return dropped
	case have == nil:
		return errors.Join(dropped, rc.addStream(want))
	}
	was := have.assign.Swap(want)
	err := rc.matchReplica(have)
	rc.runHook(rc.c.opts.Hooks.StreamUpdated, have, len(was.Config.Subjects)+len(want.Config.Subjects))
	have.configure()
	return err
}

// addStream makes a stream known on this server, with its local replica if it is to have one.
func (rc *reconciler) addStream(a *meta.Stream) error {
	s := &Stream{key: meta.Key{Account: a.Account, Name: a.Config.Name}, Reads: tenant.Backlog{Pool: rc.c.readPool}}
	s.tenant, s.unpin = rc.c.accounts.acquire(a.Account)
	s.group = newGroup(rc.c, wal.GroupID(a.Group), rc.c.ShardOf(&s.tenant.shards, wal.GroupID(a.Group), env{rc.c}), s)
	s.route.SetBudget(&s.tenant.streams)
	s.assign.Store(a)
	rc.c.lossMarks.arm(s)
	err := rc.openLocal(s)
	// Before the replica runs: what subscribes to the stream's subjects must not miss its start. And before the stream can be found here:
	// a client that has found it must be able to reach it. Also without a replica: clients of this server reach the stream through others.
	rc.runHook(rc.c.opts.Hooks.StreamStarted, s, len(a.Config.Subjects))
	rc.c.checker.Add(s.id, groupView{s.group})
	rc.c.register(s.group)
	if err != nil {
		return err
	}
	return rc.openReplica(s)
}

// matchReplica opens or drops the local replica, as the assignment now says.
func (rc *reconciler) matchReplica(s *Stream) (err error) {
	want, ok := s.Assignment().On(rc.c.ServerID())
	if l := s.local.Load(); l != nil && (!ok || l.id != want.ID) {
		err = rc.dropLocal(s)
	}
	if h := s.health.get(); h.State != repair.Sound && h.Replica != want.ID {
		rc.c.repairer.removed(s, repair.Replaced)
	}
	if !ok || s.local.Load() != nil || !s.health.state().MayOpen() {
		return err
	}
	if failed := rc.openLocal(s); failed != nil {
		return errors.Join(err, failed)
	}
	return errors.Join(err, rc.openReplica(s))
}

// reopen opens as much of the local replica as its health allows by now.
func (rc *reconciler) reopen(s *Stream) error {
	err := rc.matchReplica(s)
	if err == nil {
		err = rc.openReplica(s)
	}
	if s.rep.Load() != nil {
		rc.c.opts.Hooks.StreamUpdated(s)
		rc.checkKey(s.key)
	}
	return err
}

// openLocal opens engine and machine of the local replica, if there is to be one and it is not lost.
func (rc *reconciler) openLocal(s *Stream) error {
	a := s.Assignment()
	self, ok := a.On(rc.c.ServerID())
	if !ok {
		return nil
	}
	l := s.newLocal(self.ID)
	if l.kind == storeMemory && len(a.Members()) == 1 && !rc.isSole(s.key, a) {
		return nil
	}
	if rc.c.Clustered() && !rc.current.Load() && rc.c.stores.mayHaveSuccessor(s.id, l) {
		rc.postponed = append(rc.postponed, s.key) // It would run on the successor's log, and take that along when it is removed.
		return nil
	}
	if rc.c.repairer.restore(s, l); !s.health.state().MayOpen() {
		return nil
	}
	if err := rc.openEngine(s, l); err != nil {
		if l.engine != nil {
			err = errors.Join(err, l.engine.Close())
		}
		if errors.Is(err, errTooEarly) {
			rc.postponed = append(rc.postponed, s.key)
			return nil
		}
		rc.c.repairer.failed(s, l.id, err)
		if errors.Is(err, errMemoryRestarted) {
			return nil // It is expected, and the repairer has logged it.
		}
		return err
	}
	s.local.Store(l)
	return nil
}

// isSole reports whether a replica is the only one as of now, and not as of when this server was stopped: one in memory begins
// empty then, and there may be others by now that have what it held. It is asked again when that is known.
func (rc *reconciler) isSole(k meta.Key, a *meta.Stream) bool {
	if !rc.current.Load() {
		rc.postponed = append(rc.postponed, k)
		return false
	}
	now := rc.c.Meta().Stream(k)
	return now != nil && now.Epoch == a.Epoch // Else the change is about to be reconciled.
}

func (rc *reconciler) openEngine(s *Stream, l *local) (err error) {
	a := s.Assignment()
	var begin replica.Entry
	if a.Founded(l.id) {
		begin = host.GenesisEntry(a.Genesis)
	}
	if l.kind == storeMemory && (len(a.Members()) == 1 || planted.MemoryReborn.On()) {
		// Its messages did not survive the last process, so its log must not either.
		if _, ok := rc.c.Log.State(s.id); ok {
			rc.c.Log.Submit([]wal.Update{{Group: s.id, Remove: true}}, func(error) {})
			s.logger().Info("Memory stream is empty after the restart, because it has no other replica")
		}
		if len(a.Members()) == 1 {
			begin = host.GenesisEntry([]uint64{l.id}) // The stream's earlier replicas are no longer members.
			if a.Founded(l.id) && len(a.Genesis) > 1 {
				// A log that begins at the genesis would be replayed on the founders' membership, once there are other members again.
				u := replica.Genesis(s.id)
				begin.Index++
				u.Reset.Index, u.Hard.Commit = begin.Index, begin.Index
				rc.c.Log.Submit([]wal.Update{u}, func(error) {})
			}
		}
	}
	if err := rc.c.restoredDisk.lost(s, l); err != nil {
		return err
	}
	store, err := rc.c.stores.get(l.kind)
	if err != nil {
		return rc.c.stores.refusedBy(l, len(a.Members()), err)
	}
	if l.engine, err = store.Open(l.name, engineOptions(&a.Config)); err != nil {
		return rc.c.stores.refusedBy(l, len(a.Members()), err)
	}
	_, logged := rc.c.Log.State(s.id)
	if err := rc.beginStreamLog(s, l, begin); err != nil {
		return err
	}
	if !logged && len(a.Members()) == 1 && rc.c.Clustered() {
		rc.c.witness.ReportOnceSynced() // No other server would notice if a restored disk lacked this replica.
	}
	if l.machine, err = stream.Open(l.engine, begin); err != nil {
		return err
	}
	return l.machine.Expect(identityOf(a, l.id))
}

// openReplica starts the Raft member of the local machine, if there is one.
func (rc *reconciler) openReplica(s *Stream) error {
	l, a := s.local.Load(), s.Assignment()
	if l == nil || s.rep.Load() != nil || !s.health.state().MayRun() {
		return nil
	}
	s.awaits.Set(time.Now())
	l.machine.OnPurge(func(index uint64) { rc.c.stores.sweeps.NotePurge(s.id, index) })
	err := s.start(replica.Config{
		ID: l.id, Machine: l.machine, First: len(a.Genesis) > 0 && a.Genesis[0] == l.id, Clock: s.logTime, Weight: stream.Weight,
		EntryCommands: stream.EntryCommands(&a.Config),
	})
	rc.c.repairer.opened(s, l.id, err)
	if err != nil {
		return err
	}
	rc.c.elections.add(groupView{s.group})
	return nil
}

// drop stops a stream that the meta group has deleted and removes all that it held.
func (rc *reconciler) drop(s *Stream) error {
	s.gone.Store(true)
	rc.runHook(rc.c.opts.Hooks.StreamStopped, s, len(s.Assignment().Config.Subjects))
	s.route.Close()
	err := rc.dropLocal(s)
	rc.c.repairer.removed(s, repair.Deleted)
	rc.c.unregister(s)
	rc.c.checker.Remove(s.id)
	rc.c.snapshots.forget(s.id)
	s.unpin()
	return err
}

// dropLocal stops the local replica and removes its data: the meta group has decided, in a
// committed command, that it is not to be.
func (rc *reconciler) dropLocal(s *Stream) error {
	l := s.local.Load()
	if l == nil {
		return nil
	}
	closeRemoved(s)
	s.rep.Store(nil)
	abandoned := rc.abandoned(s.id)
	if !abandoned {
		rc.c.Log.Submit([]wal.Update{{Group: s.id, Remove: true}}, func(error) {})
	}
	// Readers let go before it is closed.
	s.local.Store(nil)
	if !s.gone.Load() {
		rc.c.opts.Hooks.StreamUpdated(s)
	}
	err := s.closeEngine(l)
	if err != nil {
		return fmt.Errorf("close the replica's storage: %w", err)
	}
	if h := s.health.get(); abandoned || h.Replica == l.id && h.State.KeepsStorage() {
		return nil
	}
	if err := rc.c.stores.dropStorage(l); err != nil {
		return fmt.Errorf("remove the replica's storage: %w", err)
	}
	return nil
}

// decideFor is how long a replica that was removed may wait for its disk, to answer the last commands that it proposed.
const decideFor = 2 * time.Second

// closeRemoved stops the Raft member of a replica that was removed.
func closeRemoved(s *Stream) {
	for end := time.Now().Add(decideFor); ; time.Sleep(time.Millisecond) {
		closed := make(chan bool, 1)
		s.shard.Call(func() {
			r := s.rep.Load()
			waits := r != nil && r.Deciding() && !s.gone.Load() && time.Now().Before(end)
			if r != nil && !waits {
				s.shard.Close(r)
			}
			closed <- !waits
		})
		if <-closed {
			return
		}
	}
}

// learnIssued waits until this server knows what the meta group had decided when it started, and wakes the reconciler.
func (rc *reconciler) learnIssued() {
	for loop.Await(rc.c.Ctx, rc.c.ReadMeta) != nil {
		if !loop.Sleep(rc.c.Ctx, tickEvery) {
			return
		}
	}
	rc.heard.Store(true)
	rc.wake()
}

// errTooEarly: a replica has no storage, and whether it never had any is not known yet.
var errTooEarly = errors.New("cluster: cannot open the replica until this server has caught up with the meta group, which may have removed it")

// beginStreamLog gives a stream's replica a log, if it has none yet, and finds out whether it has lost
// what it held.
func (rc *reconciler) beginStreamLog(s *Stream, l *local, begin replica.Entry) error {
	st, ok := rc.c.Log.State(s.id)
	at := l.engine.Applied()
	joins := begin.Index == 0
	empty := at.Index <= begin.Index
	fresh := rc.isNew(l.id)
	switch {
	case empty && rc.c.Clustered() && !rc.current.Load() && (joins || st.First != begin.Index+1):
		// This server's view of the meta group may date from before the replica was removed. Begun again, it would vote a second time;
		// and a log that does not start at the genesis may be its successor's.
		return errTooEarly
	case empty && joins && ok && st.Last == 0 && st.Damage == nil:
		return nil // It began here, and has heard nothing yet.
	case empty && joins && s.Assignment().Sole() == l.id && rc.c.restoredDisk.affects(l.id):
		return errSoleRestored // The log belongs to an earlier replica on this server.
	case empty && (joins && ok || st.Damage != nil) && fresh, empty && joins && ok && rc.c.restoredDisk.affects(l.id):
		// What the log has, or has lost, is of the replica whose place this one takes.
		u := replica.Joining(s.id)
		if !joins {
			u = replica.Genesis(s.id)
		}
		rc.c.Log.Submit([]wal.Update{u}, func(error) {})
		return nil
	case empty && ok && st.First > begin.Index+1, empty && joins && ok:
		if lostByRestart(l, &st) {
			return errMemoryRestarted
		}
		return fmt.Errorf("%w: its storage %s is empty, but its log is not", replica.ErrStateLost, l.name)
	}
	err := rc.c.CreateLog(s.id, l.engine, begin, "its storage "+l.name)
	if err != nil && !isLoss(err) {
		err = fmt.Errorf("%w: %w", replica.ErrLost, err)
	}
	return err
}

// reconcileNext reconciles the next queued stream of an account that is not busy. It reports whether there was one.
func (rc *reconciler) reconcileNext() bool {
	k, ok := rc.changes.pop(rc.busy)
	if !ok {
		return false
	}
	if err := rc.reconcile(k); err != nil {
		rc.c.opts.Logger.Error("Failed to reconcile stream", "account", k.Account, "stream", k.Name, "error", err)
	}
	rc.checkKey(k)
	rc.takeChanges() // Another account's change need not wait for the end of the round.
	return true
}

// takeChanges queues the streams that the meta group has changed since the last call.
func (rc *reconciler) takeChanges() {
	rc.backlog.Store(true)
	rc.changes.add(rc.c.Meta().TakeChanges())
}

// slowHookSubjects is the number of subjects above which a hook takes more than a few milliseconds to subscribe to
// them, or to unsubscribe.
const slowHookSubjects = 1000

// runHook calls a hook for a stream with that many subjects, and waits for it. A slow hook runs on another goroutine,
// and the reconciler serves the other accounts meanwhile. The hooks of one account thus still run in order.
func (rc *reconciler) runHook(hook func(*Stream), s *Stream, subjects int) {
	if subjects <= slowHookSubjects {
		hook(s)
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		hook(s)
	}()
	rc.busy = append(rc.busy, s.key.Account)
	rc.wake() // Streams may be queued already.
	defer func() {
		rc.busy = rc.busy[:len(rc.busy)-1]
		rc.wake() // The wake-ups that were consumed here also ask for a new round.
	}()
	for {
		select {
		case <-done:
			return
		case <-rc.kick:
		}
		if rc.takeChanges(); rc.c.Ctx.Err() == nil && rc.reconcileNext() {
			rc.wake()
		}
	}
}

// shareLosses tells the other servers which single-replica streams have lost their data on this server, so that they
// can report the loss too.
func (rc *reconciler) shareLosses() {
	var lost []uint64
	for _, s := range rc.c.Streams() {
		if a := s.Assignment(); s.soleReplicaLost(a) {
			lost = append(lost, a.Replicas[0].ID)
		}
	}
	rc.c.witness.NoteLost(lost)
}
