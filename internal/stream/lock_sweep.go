package stream

import (
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// A release leaves revisions behind for watchers, and a final release its id for delayed acquires. This file keeps both for
// a bounded time. See docs/dev/adr/0065-locks-on-the-server.md.

// Replicas must agree on these, so they cannot change without a new kind of command.
const (
	// The marker of a hold stays releasedKeptFactor times as long as the hold lasted. A watcher needs it only if it
	// disconnected during the hold, so an election keeps its marker for a day, and a brief lock for seconds.
	releasedKeptFactor = 60
	releasedKeptMin    = 10 * time.Second
	releasedKeptMax    = 24 * time.Hour

	// The last few keys keep their markers for any time, so a bucket with only a few locks never compacts one.
	releasedKeysMin = 16
	releasedKeysMax = 65_536

	// The revisions that a command may remove. An acquire removes more than the two that its hold adds.
	sweepRemovals, acquireRemovals = 256, 4
)

// lockRun is an unbroken series of a key's revisions that its lock has written. It ends with the holder's value.
type lockRun struct {
	First   uint64 `json:"first"`
	Last    uint64 `json:"last"`
	Granted int64  `json:"granted"`       // the log time of Last
	Due     int64  `json:"due,omitempty"` // until when the earlier holds need a marker
}

// extendRun records the value of a new holder, which follows the revision prior.
func (a *apply) extendRun(l *lock, prior, token uint64) {
	earlier := a.s.locks.released.take(a.tx, l.subject)
	l.Run = lockRun{First: token, Last: token, Granted: a.now(), Due: earlier.due}
	if prior != 0 && prior == earlier.last {
		l.Run.First = earlier.first
	}
}

// storeLeaseMarker stores the delete marker for a key of an ending lease. If that ends a hold, it schedules the removal of
// the lock's revisions. plain returns the marker's header without a TTL and a rollup.
func (a *apply) storeLeaseMarker(p *publish, plain func() []byte, r *Result) error {
	l := a.s.locks.byKey[p.name]
	if l == nil || l.Run.Last == 0 || l.Run.Last != p.prior.Last {
		return a.store(p, r)
	}
	if p.rollup != rollupNone && p.prior.First < l.Run.First { // The rollup would remove history that is not the lock's.
		p.header, p.rollup, p.ttl = plain(), rollupNone, messageTTL{}
	}
	if err := a.store(p, r); err != nil {
		return err
	}
	held := min(time.Duration(a.now()-l.Run.Granted), releasedKeptMax/releasedKeptFactor)
	due := a.now() + int64(max(held*releasedKeptFactor, releasedKeptMin))
	a.s.locks.released.put(a.tx, timedRecord{key: p.name, due: max(due, l.Run.Due), first: l.Run.First, last: r.Seq})
	return nil
}

// finalID returns the key of a contender in LockTable.final. It is a hash, so that every record has the same size.
func finalID(subj, id string) string {
	sum := xxh3.HashString128(subj + " " + id).Bytes()
	return string(sum[:])
}

func (t *LockTable) isFinal(subj, id string) bool {
	return t.final.size() > 0 && t.final.byKey[finalID(subj, id)].key != ""
}

// retireID makes later acquires with an id fail.
func (a *apply) retireID(subj, id string) {
	ids := &a.s.locks.final
	ids.put(a.tx, timedRecord{key: finalID(subj, id), due: a.now() + int64(api.LockDelayMax)})
	if ids.size() > api.LockFinalIDsMax {
		ids.take(a.tx, ids.earliest().key)
	}
}

// removable reports whether the earliest released lock must go. It goes before it is due if there are too many, or if the
// bucket is three quarters full.
func (t *LockTable) removable(now int64, cfg *api.StreamConfig, r storage.Reader) bool {
	n := t.released.size()
	return n > releasedKeysMin && t.released.anyDue(now) || n > releasedKeysMax ||
		n > 0 && cfg.MaxBytes > 0 && r.State().Bytes > uint64(cfg.MaxBytes)/4*3 ||
		n > 0 && cfg.MaxMsgs > 0 && r.State().Msgs > uint64(cfg.MaxMsgs)/4*3
}

// NeedsLockSweep reports whether a KindLockSweep command would have an effect at a log time. Any goroutine may call it.
func (s *Stream) NeedsLockSweep(now int64) bool {
	t, cfg := &s.locks, s.Config()
	switch {
	case cfg == nil || cfg.Restoring() || cfg.Sealed:
		return false
	case !t.safe.Load(): // Contenders from before the upgrade need the new rules too.
		return t.bytes.Load() > 0
	}
	return t.final.anyDue(now) || t.removable(now, cfg, s.engine)
}

// EncodeLockSweep returns a KindLockSweep command.
func EncodeLockSweep() []byte { return []byte{byte(KindLockSweep)} }

func (a *apply) applyLockSweep(_ []byte, r *Result) error {
	r.Err = a.beginLeaseCommand()
	if r.Err != nil {
		return nil
	}
	ids := &a.s.locks.final
	for n := 0; n < sweepRemovals && ids.anyDue(a.stamp); n++ {
		ids.take(a.tx, ids.earliest().key)
	}
	return a.removeReleased(sweepRemovals)
}

// removeReleased removes up to limit revisions of released locks.
func (a *apply) removeReleased(limit uint64) error {
	defer a.retainer.compacting()()
	t := &a.s.locks
	for limit > 0 && t.removable(a.stamp, &a.set.Config, a.tx) {
		run := t.released.earliest()
		key, _ := a.tx.Subject(run.key)
		// A key with other revisions is left to compaction, because the change log and mirrors treat a removal from the
		// middle of a history as a withdrawal, which would hide the marker from watchers.
		if key.Last != run.last || key.First < run.first || a.set.Config.DenyPurge {
			t.released.take(a.tx, run.key)
			limit--
			continue
		}
		n := min(key.Msgs, limit)
		err := a.trimSubject(run.key, n, compactionOf(run.last)) // Oldest first, so the key stays deleted.
		if err != nil {
			return err
		}
		if n == key.Msgs {
			t.released.take(a.tx, run.key)
		}
		limit -= max(n, 1)
	}
	return nil
}
