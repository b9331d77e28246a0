package wal

import (
	"errors"
	"fmt"

	"github.com/cleatkv/cleat/internal/planted"
)

// Compacted entries stay on disk until their segment is deleted. To remove them, the owner calls Roll, and then Retire
// until that is done. Neither deletes a file. They start a segment and relocate groups earlier than the log would, and
// the reclaimer deletes the segments that no group needs, as always.

// ErrNoRoom is returned by Roll and Retire if they would take more disk space than their caller allows.
var ErrNoRoom = errors.New("wal: too little free disk space to retire segments")

// Rolled is the outcome of Roll.
type Rolled struct {
	Below  uint64 // the number of the new segment
	Unused int64  // the bytes of the previous one that were prepared in vain
}

// Roll makes the log start a new segment soon. From that segment on, the log has no entry that was compacted or removed
// before the call. Roll takes at most space bytes. done is called as for Submit.
func (l *Log) Roll(space int64, done func(Rolled, error)) {
	l.Sync(func(err error) { // Earlier submissions, including relocations, may still have such entries.
		w := &l.w
		used := int64(w.next) * sectorSize
		if err == nil && !l.files.spareReady(0) && l.allocator.segmentSize(used) > space {
			err = ErrNoRoom
		}
		if err != nil {
			done(Rolled{}, err)
			return
		}
		w.rollBelow = w.active.number + 1
		l.allocator.prepareAfter(used)
		done(Rolled{Below: w.rollBelow, Unused: w.active.size - used}, nil)
	})
}

// rollsEarly reports whether the next batch should start a segment because of Roll. The batch never waits for that
// segment, and one that a full disk has interrupted is repeated at the same place.
func (w *writer) rollsEarly(sectors int) bool {
	return w.active.number < w.rollBelow && !w.l.writeBlocked.Load() &&
		w.l.files.spareReady(sectors+w.footer.sectorsMax(w.active.number+1, len(w.ops)))
}

// spareReady reports whether the next segment exists, and has room for that many sectors.
func (f *segmentFiles) spareReady(sectors int) bool {
	f.Lock()
	defer f.Unlock()
	return !f.making && f.spare != nil && int(f.spare.end())-1 >= sectors
}

func (f *segmentFiles) anyBelow(number uint64) bool {
	f.Lock()
	defer f.Unlock()
	for n := range f.open { // order: any one decides
		if n < number {
			return true
		}
	}
	return false
}

// Retirement is the outcome of one call of Retire.
type Retirement struct {
	Done   bool      // the segments are deleted
	Copied int64     // the bytes that were relocated
	Large  []GroupID // the groups that were not relocated because they exceed LargeBytes
}

// LargeBytes is the size above which relocating a group noticeably delays other writes, because it is one batch.
func (l *Log) LargeBytes() int64 { return l.o.CacheBytes / 2 }

// Retire relocates about one batch of the groups that need a segment before below, which is from Roll. It takes
// at most space bytes, and includes large groups only if large is set. done is called as for Submit.
func (l *Log) Retire(below uint64, space int64, large bool, done func(Retirement, error)) {
	l.Sync(func(err error) {
		if err != nil {
			done(Retirement{}, err)
			return
		}
		done(l.reclaimer.retire(below, space, large))
	})
}

// retire is Retire on the writer.
func (r *reclaimer) retire(below uint64, space int64, large bool) (out Retirement, err error) {
	switch l := r.l; {
	case !l.files.anyBelow(below):
		return Retirement{Done: true}, nil
	case r.held.Load():
		return out, errors.New("wal: the segments are kept until the losses in them are recorded")
	case l.NoSpace():
		return out, ErrNoRoom
	case l.w.active.number < below:
		return out, nil // The new segment is still being created.
	case planted.RetiredEarly.On():
		l.allocator.release(below)
	}
	r.look.Store(true)
	space -= r.measure().segment
	// Segments are deleted oldest first, so copying past a group that stays would only take space.
	for _, p := range r.pinners(0) {
		switch {
		case p.oldest >= below:
		case p.bytes > r.l.LargeBytes() && (!large || p.stays):
			out.Large = append(out.Large, p.g.id)
		case err != nil, out.Large != nil, out.Copied > 0 && out.Copied+p.bytes > r.l.o.BatchBytes:
		case out.Copied+p.bytes > space:
			err = ErrNoRoom
		case p.stays || !r.move(p.g):
			err = fmt.Errorf("wal: cannot relocate group %d", p.g.id)
		default:
			out.Copied += p.bytes + runOverhead
		}
	}
	return out, err
}
