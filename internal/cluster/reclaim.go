package cluster

import "github.com/cleatkv/cleat/internal/storage"

// reclaimRound is what one round of maintenance does about a nearly full disk. The maintenance loop owns it.
type reclaimRound struct {
	wanted   bool // a removal waits for space
	squeezed bool // one call covers all rocksdb streams
	more     bool // an engine can free more
}

// beginReclaim starts a round, and counts the bytes that retention windows may have to copy.
func (u *upkeep) beginReclaim(wanted bool) {
	u.round = reclaimRound{}
	if !u.room.MayLackRemovalRoom() {
		return
	}
	var removable int64
	for _, s := range u.c.Streams() {
		if m := s.retainsOnDisk(); m != nil {
			removable += m.RemovableBytes() + 1 // An empty bucket may fill up before the next round.
		}
	}
	u.removable.Store(removable)
	u.round.wanted = wanted
}

// hurries reports whether checkpoints and compactions must not wait.
func (u *upkeep) hurries() bool { return u.round.wanted || u.room.Tight() }

// reclaim frees space that an engine would not free on a disk with room. If it returns spent, Compact must not run, because
// that ignores the free space and could leave none for a checkpoint.
func (u *upkeep) reclaim(e storage.Engine) (spent bool, err error) {
	full := u.round.wanted || u.room.Cramped() || u.c.Log.NoSpace()
	if shared, ok := e.(storage.Squeezer); ok {
		if u.round.squeezed {
			return false, nil
		}
		u.round.squeezed = true
		if !full {
			return false, shared.Squeeze(false)
		}
	}
	r, ok := e.(storage.Reclaimer)
	if !ok || !full {
		return false, nil
	}
	was := u.reclaiming.Swap(true)
	space, spent := u.room.MeasureWorkspace()
	more, err := r.Reclaim(space)
	u.reclaiming.Store(was || more)
	u.round.more = u.round.more || more
	return spent, err
}

// endReclaim starts the next round immediately if it can free more.
func (u *upkeep) endReclaim() {
	u.reclaiming.Store(u.round.more)
	if u.round.more {
		u.room.Hurry()
	}
}
