package quota

import "github.com/cleatkv/cleat/internal/sys/loop"

// A removal copies its value into the retention window, and the original's space returns only with compaction. Removals
// must work on a full disk, so they may use the margin that writes leave free (ADR 111).
const (
	// Compaction needs space for one block, which is up to 1/32 of a bucket and at most 128 MiB.
	workspaceShare = 20
	workspaceMax   = 160 << 20

	// scarceMax is the free space above which removals are not charged, however large the buckets are.
	scarceMax = 8 << 30
)

// RemovalRoom is how many bytes removals may copy on one disk. Each field may be negative.
type RemovalRoom struct {
	Paced  int64 // without waiting; it leaves compaction the space to work
	Urgent int64 // for removals that cannot wait
	Last   int64 // for a delete that has waited in vain; it includes a quarter of the reserve
}

// Ample is the room on a disk where every retained bucket could be removed at once.
var Ample = RemovalRoom{ampleRoom, ampleRoom, ampleRoom}

const ampleRoom = 1 << 60

func workspace(diskBytes int64) int64 { return min(diskBytes/workspaceShare, workspaceMax) }

// protectedReserve returns the part of the reserve that is kept for the log and for the checkpoints that free space.
func protectedReserve(diskBytes int64) int64 { return pieces(diskBytes) * ballastPiece * 3 / 4 }

// removalRoom divides the free space of a disk. reclaiming is true while compaction is returning space.
func removalRoom(free, dirty, ballast, size int64, reclaiming bool) RemovalRoom {
	last := free - dirty + ballast - protectedReserve(size)
	// Another program may have taken the workspace. Removals then advance by a part of what is left, one checkpoint at a time.
	part := min(last/2, workspace(size)/4) - dirty
	r := RemovalRoom{Paced: free - dirty - workspace(size), Urgent: max(free-dirty-workspace(size)/2, part)}
	if !reclaiming {
		r.Paced = max(r.Paced, part)
	}
	r.Last = max(last, r.Urgent)
	return r
}

// MayLackRemovalRoom reports whether the last measurement found so little free space that MeasureRemovalRoom is needed.
func (l *Ledger) MayLackRemovalRoom() bool { return l.size.Load() > 0 && l.free.Load() < scarceMax }

// MeasureRemovalRoom measures the disk now. removable is the size of the values that retention windows may have to copy.
func (l *Ledger) MeasureRemovalRoom(removable int64, reclaiming bool) RemovalRoom {
	if removable == 0 || !l.MayLackRemovalRoom() {
		return Ample
	}
	if free, size, ok := l.usage(); !ok || free > removable+2*margin(size) {
		return Ample
	}
	dirty, unflushed := l.opts.Stores.Dirty(), l.opts.Stores.Unflushed() // Read these first, so that bytes written meanwhile are not missed.
	free, size, ok := l.usage()
	if !ok {
		return Ample
	}
	r := removalRoom(free, unflushed, l.ballast.bytes(), size, reclaiming)
	if dirty > max(r.Paced, workspace(size)/16) && free >= ballastAt { // A checkpoint would help, and can succeed.
		l.Hurry()
	}
	return r
}

// MeasureWorkspace measures the disk now, and returns the space that compaction may take. spent reports that less than half
// of the reserve is left, even counting the free space.
func (l *Ledger) MeasureWorkspace() (bytes int64, spent bool) {
	free, size, ok := l.usage()
	return free - min(free/2, workspace(size)/8), ok && free+l.ballast.bytes() < pieces(size)*ballastPiece/2
}

// Hurry signals Low, so that space is reclaimed without delay.
func (l *Ledger) Hurry() { loop.Wake(l.low) }

// Fits reports whether the disk had room for a message of that size when it was last measured.
func (l *Ledger) Fits(bytes int64) bool {
	size := l.size.Load()
	return size == 0 || diskCharge(bytes) <= l.free.Load()-margin(size)
}
