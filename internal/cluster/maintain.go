package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

// When a stream is checkpointed: after this many bytes, or this long after the first write that
// is not durable yet. Both bound what a restart has to replay. Small checkpoints then wait in a checkpointQueue, and a
// storage.Delayer may ask for a longer time.
const (
	checkpointBytes = 16 << 20
	checkpointAge   = 10 * time.Second
	maintainEvery   = 500 * time.Millisecond
	tickEvery       = 100 * time.Millisecond

	// Each round visits the streams that something was done with, or is left to do; every maintainAll-th visits all, for
	// what nobody thought of, and for damage that a read has met.
	maintainAll = 4
)

// maintainLoop makes engines durable, truncates their logs and reclaims space: one engine at a
// time, so that background work takes a bounded part of the disk.
func (u *upkeep) maintainLoop() {
	var metaSince time.Time
	var scrubbing scrubber
	u.updateQuota(time.Now(), true)
	for round := range loop.Every(u.c.Ctx, maintainEvery, u.room.Low()) {
		now := time.Now()
		wanted := u.spaceWanted.Swap(false)
		all := round%maintainAll == 0 || u.room.Tight() || wanted
		u.updateQuota(now, all)
		u.beginReclaim(wanted)
		u.c.reconciler.expireWaits(now)
		u.checkMeta()
		u.configureLog()
		if u.c.reconciler.isReconciled() && u.due(meta.MetaGroup, u.c.metaEngine, &metaSince, now) {
			u.c.metaGroup.report(u.c.Meta().Checkpoint())
			u.c.MetaShard.Call(u.c.metaGroup.rep.Load().Compact)
		}
		for _, s := range u.c.Streams() {
			if u.c.Ctx.Err() != nil {
				return
			}
			if touched := s.touched.Swap(false); touched || all || s.unfinished {
				s.configure()
				s.indexMarkers()
				s.compactMarkers(now)
				s.sweepLocks()
				s.unfinished = u.maintain(s, now)
			}
		}
		u.endReclaim()
		u.checkpointSmall()
		scrubbing.step(now, u.scrubs)
	}
}

// due reports whether a group's engine should be checkpointed now, and notes since when it has been dirty. A clean engine
// counts as dirty while the group has stale log entries, because a log is truncated only after a checkpoint.
func (u *upkeep) due(g wal.GroupID, e storage.Engine, since *time.Time, now time.Time) bool {
	n, back := e.Dirty(), e.Reclaimable()
	stale := u.c.Log.Stale(g)
	if n == 0 && back == 0 && stale == 0 {
		*since = time.Time{}
		return false
	}
	enough := u.checkpointBytes()
	if u.hurries() || back >= enough || stale != 0 && replica.PinsMuch(u.c.Log, g, min(stale, e.Applied().Index)) {
		return true
	}
	if since.IsZero() {
		*since = now
		return n >= enough
	}
	age := checkpointAge
	if d, ok := e.(storage.Delayer); ok && back == 0 && stale == 0 {
		age = max(age, d.CheckpointAge(now))
	}
	if n < enough && now.Sub(*since) < age {
		return false
	}
	*since = time.Time{}
	return true
}

// maintain does what one stream needs, and reports whether there will be more to do, though nothing happens.
func (u *upkeep) maintain(s *Stream, now time.Time) (unfinished bool) {
	s.maint.Lock()
	defer s.maint.Unlock()
	l := s.local.Load()
	if l == nil || l.closed {
		return false
	}
	if !checkEngine(s, l) {
		return false
	}
	adoptFlushes(s, l)
	written := max(0, l.engine.Dirty()-l.dirty)
	defer func() { l.dirty = l.engine.Dirty() }()
	switch {
	case !u.due(s.id, l.engine, &l.since, now):
	case u.hurries() || !mayWait(l.engine) || u.small.admit():
		if !checkpoint(s, l) {
			return true
		}
	case !l.queued:
		l.queued = true
		u.small.waiting = append(u.small.waiting, s)
	}
	if planted.LogCutEarly.On() {
		if r := s.rep.Load(); r != nil {
			s.shard.Call(r.Compact)
		}
	}
	if u.hurries() {
		written = 0 // A little at a time: what compaction takes comes back with the next checkpoint.
		spent, err := u.reclaim(l.engine)
		s.report(err)
		if spent {
			return true
		}
	}
	if u.slack.postpone(l.engine, written, u.room.DiskBytes(), now) {
		return true
	}
	more, err := l.compact(written)
	s.report(err)
	d, delays := l.engine.(storage.Delayer)
	if (delays && d.CheckpointAge(now) > checkpointAge) || (l.queued && mayWait(l.engine)) {
		return more
	}
	return more || l.engine.Dirty() > 0 || l.engine.Reclaimable() > 0
}

// adoptFlushes lets a flush of a shared database count as a stream's checkpoint, so that each stream does not cause one of its
// own. s.maint is held.
func adoptFlushes(s *Stream, l *local) {
	d, ok := l.engine.(storage.Delayer)
	if !ok {
		return
	}
	advanced, err := d.AdoptFlushes()
	s.report(err)
	if r := s.rep.Load(); advanced && r != nil {
		l.since = time.Time{}
		s.shard.Call(r.Compact)
	}
}

// checkpoint makes a stream's engine durable, truncates its log, and reports whether it succeeded. s.maint is held.
func checkpoint(s *Stream, l *local) bool {
	err := l.machine.Checkpoint()
	s.report(err)
	switch r := s.rep.Load(); {
	case r == nil:
	case err == nil:
		s.shard.Call(r.Compact)
	case errors.Is(err, fs.ErrNotExist): // A restart would not find the state.
		s.shard.Call(func() { r.Fail(fmt.Errorf("%w: its files were deleted: %w", replica.ErrStateLost, err)) })
	}
	return err == nil
}

// checkpointSmall runs as many of the queued checkpoints as the budget allows.
func (u *upkeep) checkpointSmall() {
	for _, s := range u.small.take(u.c.Log.Stats().Bytes) {
		if u.c.Ctx.Err() != nil {
			return
		}
		s.maint.Lock()
		if l := s.local.Load(); l != nil && !l.closed && l.queued {
			if l.queued = false; checkEngine(s, l) {
				checkpoint(s, l)
				l.dirty = l.engine.Dirty()
			}
		}
		s.maint.Unlock()
		s.unfinished = true // The next round compacts, and lets an idle engine release its memory and files.
	}
}

// checkpointAll runs when everything else has stopped.
func (u *upkeep) checkpointAll() {
	for _, s := range u.c.Streams() {
		if l := s.local.Load(); l != nil && !l.closed && l.engine.Dirty() > 0 {
			s.report(l.machine.Checkpoint())
		}
	}
	if u.c.metaEngine.Dirty() > 0 && u.c.reconciler.isReconciled() {
		u.c.metaGroup.report(u.c.Meta().Checkpoint())
	}
}

// tickLoop does what has to be done often: it proposes the removal of what has expired, where this
// server leads (expiry is a command like any other: all replicas remove the same messages at the
// same place in the log), and watches the disk.
func (u *upkeep) tickLoop() {
	for range loop.Every(u.c.Ctx, tickEvery, nil) {
		now := time.Now()
		u.c.checkFullDisk(now)
		u.c.Report("disk", u.room.Relieve(now))
		u.measureRemovalRoom(now)
		u.c.Clock.Tick()
		u.timed.tick()
		env{u.c}.TurnEnd()
	}
}

var _ replica.Machine = (*stream.Stream)(nil)

// checkMeta stops a server that has lost what it held of the meta group: all else that it has may be as
// old. Started again it joins as a new member, see rejoin.
func (u *upkeep) checkMeta() {
	superseded := u.c.restoredDisk.superseded()
	err := cmp.Or(superseded, u.c.metaGroup.rep.Load().Status().Stopped)
	if err == nil || !isLoss(err) || !u.c.Clustered() || u.c.Failure() != nil {
		return
	}
	u.c.restoredDisk.suspect("the meta group", err)
	if failed := u.c.Records.Write(host.MetaRecord, repair.Record{State: repair.Lost, Text: err.Error()}); failed != nil {
		u.c.metaGroup.report(fmt.Errorf("mark the local meta group data as lost before the server stops: %w", failed))
		return // Tried again: started without the mark it would speak as what it was.
	}
	if superseded != nil || errors.Is(err, replica.ErrLeftBehind) {
		u.c.Fail(fmt.Errorf("local meta group data is outdated: %w; %w", err, host.ErrRestart))
		return
	}
	u.c.Fail(fmt.Errorf("local meta group data is lost: %w; restart the server to rejoin and resync from its peers", err))
}

// checkEngine stops the replica if its engine has failed a read, and reports whether the engine is still in use. The repairer
// finds the stopped replica.
func checkEngine(s *Stream, l *local) (works bool) {
	r := s.rep.Load()
	if r == nil {
		return s.health.state().MayOpen()
	}
	stopped := r.Status().Stopped
	if err := l.engine.Err(); err != nil && stopped == nil {
		s.shard.Call(func() { r.Fail(err) })
		return false
	}
	return stopped == nil
}
