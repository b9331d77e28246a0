package cluster

import (
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/wal"
)

// leftovers are what this server may still hold of replicas that the meta group has removed. Most are open when that is decided, and go then. But
// after a crash, or an absence, a server may learn of the decision before it comes to open the replica; and a disk may fail to remove one, or have no
// room for that. What a decision names is removed, and nothing else: never something because it is not known.
//
// A checkpoint of the meta group waits until all is removed, for the log is what tells of it after a crash.
type leftovers struct {
	all   []*meta.Stream // as they were with those replicas; the reconciler's
	begun uint64         // rounds; the reconciler's, as told to others:
	round atomic.Uint64
	done  atomic.Uint64 // the last round after which nothing was left, durably
}

// take begins a round with what was decided since the last one.
func (l *leftovers) take(m *meta.Machine) {
	l.begun++
	l.round.Store(l.begun)
	l.all = append(l.all, m.TakeLeft()...)
}

// clearLeft removes what is left, and ends the round. What cannot be removed now is tried again.
func (rc *reconciler) clearLeft() {
	l := &rc.leftovers
	if rc.c.ctx.Err() != nil || len(l.all) == 0 && l.done.Load() == l.begun {
		return
	}
	if len(l.all) > 0 && !rc.caughtUp.Load() {
		return // A removal that is replayed after a restart must not take the log of a replica that this server has got since.
	}
	l.all = slices.DeleteFunc(l.all, func(was *meta.Stream) bool {
		err := rc.clear(was)
		if err != nil {
			rc.c.opts.Logger.Debug("Failed to delete a removed replica", "account", was.Account, "stream", was.Config.Name, "error", err)
		}
		return err == nil
	})
	if len(l.all) > 0 {
		return
	}
	round := l.begun
	rc.c.log.Submit(nil, func(err error) { // Behind all that was submitted before.
		if err == nil {
			l.done.Store(round)
		}
	})
}

// hasCarriedOut reports whether this server has done all that the meta group has decided, as far as is known here.
func (rc *reconciler) hasCarriedOut() bool {
	return !rc.c.Meta().HasChanges() && rc.leftovers.done.Load() == rc.leftovers.round.Load()
}

// clear removes what is here of the replicas that a stream had and that are no more.
func (rc *reconciler) clear(was *meta.Stream) error {
	group := wal.GroupID(was.Group)
	now := &meta.Stream{} // What this server makes of it now, which the meta group may be ahead of.
	if g := rc.c.group(group); g != nil {
		now = g.stream.Assignment()
	}
	for _, r := range was.Members() {
		if r.Server != rc.c.id.server || slices.Contains(now.Members(), r) {
			continue
		}
		_, logged := rc.c.log.State(group)
		if _, here := now.On(r.Server); logged && !here {
			rc.c.log.Submit([]wal.Update{{Group: group, Remove: true}}, func(error) {})
		}
		l := &local{id: r.ID, kind: storeOf(&was.Config), name: engineName(group, r.ID)}
		remove := rc.c.stores.dropStorage
		if l.kind == storeFile && rc.c.records.Get(l.name).State.KeepsStorage() {
			remove = rc.c.stores.keepAside
		}
		if err := remove(l); err != nil {
			return err
		}
	}
	return nil
}
