package quota

import (
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// A completely full disk cannot even free space: a delete must be logged, and a file is removed only after a
// checkpoint. Writes are therefore refused while there is still space for checkpoints, compaction and the next log
// segment. That margin is a fifth of the disk but at most 256 MiB, plus the data in memory that has yet to be written.
const (
	keptFreeShare = 5
	keptFreeMax   = 256 << 20

	// crampedMax is about what a message of 8 MiB is charged.
	crampedMax = 17 << 20

	// ampleBytes is the spare disk space above which checks for free space need not always measure how much data in
	// memory has yet to be written.
	ampleBytes = 4 << 30
)

// Stores are the log and the engines of a server.
type Stores interface {
	Held() Bytes      // bytes stored by the streams, or admitted and not yet applied
	Dirty() int64     // stream bytes since the last checkpoints
	Unflushed() int64 // the part of them that may not have taken its disk space yet
	Backlog() int64   // bytes that the next checkpoints write; above 0 if one would free space
	Unlogged() int64  // bytes that wait to be written to the log
	LogFull() bool    // the log waits for space
}

// Options configure a ledger.
type Options struct {
	FS     vfs.FS
	Dir    string
	Stores Stores
	Limits func() (memory, file int64) // limits on stored bytes, negative for none; may be nil
	Heap   func() Heap                 // measures the process; may be nil
	Logger *slog.Logger
}

// Ledger tracks a server's storage quota and free disk space. One goroutine calls Count; any may call the other methods.
type Ledger struct {
	opts     Options
	limits   *budget
	reached  atomic.Bool // a limit was reached at the last count
	counting sync.Mutex  // serializes CountHeld
	heap     heapBudget

	disk    balance
	appends balance     // see appendCredit
	full    atomic.Bool // at the last count
	tight   atomic.Bool
	size    atomic.Int64
	free    atomic.Int64
	dirty   atomic.Int64
	low     chan struct{}
	ballast ballast
}

// NewLedger returns a ledger that admits every write until the first call of Count.
func NewLedger(o Options) *Ledger {
	l := &Ledger{opts: o, limits: newBudget(), low: make(chan struct{}, 1)}
	l.heap.left.Store(unlimited)
	l.disk.Store(unlimited)
	l.appends.Store(unlimited)
	return l
}

// Open finds the files that an earlier run created to reserve disk space. On a full disk it releases some, because the
// rocksdb engine writes a manifest when it opens. Call it before Count and Relieve.
func (l *Ledger) Open(now time.Time) error {
	free, size, ok := l.usage()
	if err := l.ballast.open(l.opts.FS, l.opts.Dir, now); err != nil || !ok || free >= ballastAt {
		return err
	}
	if err := l.release(free, size, now); err != nil { // The server may start without that space.
		l.opts.Logger.Warn("Cannot release reserved disk space", "error", err)
	}
	return nil
}

// Admit charges a write that this server handles as leader, and reports whether it fits.
func (l *Ledger) Admit(storage api.StorageKind, bytes int64) bool {
	return l.takeDisk(bytes) && !l.opts.Stores.LogFull() && l.limits.take(storage, bytes)
}

// Bars reports whether a follower should refuse a write rather than forward it, because it is out of space itself. It
// charges nothing.
func (l *Ledger) Bars(storage api.StorageKind) bool {
	return l.Full() || l.opts.Stores.LogFull() || l.limits.of(storage).Load() <= 0
}

// diskCharge returns the space that a command of n bytes takes. Both the log and the storage engine write it.
func diskCharge(n int64) int64 { return 2*n + 2<<10 }

// takeDisk deducts a command of n bytes from the free disk space, and reports whether it fits.
func (l *Ledger) takeDisk(n int64) bool {
	if l.disk.take(diskCharge(n)) {
		return true
	}
	if !l.full.Load() {
		loop.Wake(l.low)
	}
	return false
}

// Low signals that Count should be called early because a write did not fit. Charges are estimates, so measuring the
// disk may show free space.
func (l *Ledger) Low() <-chan struct{} { return l.low }

// Free returns how many more message bytes fit on the disk; ok is false if the file system does not report it.
func (l *Ledger) Free() (bytes int64, ok bool) {
	n := l.disk.Load()
	return max(0, n), n != unlimited
}

// Full reports whether the disk has no room for messages.
func (l *Ledger) Full() bool { return l.disk.Load() < 0 }

// Cramped reports whether the disk may refuse large messages. Their refusal uses no space, so it may never become Full.
func (l *Ledger) Cramped() bool { return l.disk.Load() < min(margin(l.size.Load())/2, crampedMax) }

// Tight reports whether the disk is full or nearly so, and space should be reclaimed without delay.
func (l *Ledger) Tight() bool { return l.tight.Load() || l.Full() || l.opts.Stores.LogFull() }

// DiskBytes is the size of the whole disk, 0 if unknown.
func (l *Ledger) DiskBytes() int64 { return l.size.Load() }

// DiskFreeBytes is the free space of the disk at the last measurement.
func (l *Ledger) DiskFreeBytes() int64 { return l.free.Load() }

// Count measures the stored bytes and the free disk space, and corrects the ledger's estimates. Measuring requires a
// scan of all streams. Unless thorough is set, Count skips a scan that is unlikely to change which writes are admitted.
func (l *Ledger) Count(now time.Time, thorough bool) error {
	if thorough || l.reached.Load() || l.limits.Drawn() {
		l.CountHeld()
	}
	l.countHeap()
	return l.countDisk(now, thorough)
}

// CountHeld is the part of Count that measures the stored bytes.
func (l *Ledger) CountHeld() {
	if l.opts.Limits == nil {
		return
	}
	l.counting.Lock()
	defer l.counting.Unlock()
	var limits, held Bytes
	limits.Memory, limits.File = l.opts.Limits()
	l.limits.Recount(limits, func(report func(Bytes)) {
		held = l.opts.Stores.Held()
		report(held)
	})
	// A limit of 0 turns a kind of storage off, which is no problem while nothing uses it.
	reached := limits.Memory >= 0 && held.Memory >= max(limits.Memory, 1) || limits.File >= 0 && held.File >= max(limits.File, 1)
	switch was := l.reached.Swap(reached); {
	case reached && !was:
		l.opts.Logger.Warn("Storage limit reached; refusing writes until data is deleted or the limit is raised",
			"max_mem", limits.Memory, "max_file", limits.File,
			"mem_left", max(0, l.limits.memory.Load()), "file_left", max(0, l.limits.file.Load()))
	case was && !reached:
		l.opts.Logger.Info("Storage usage is below the limit again")
	}
}

func (l *Ledger) countDisk(now time.Time, thorough bool) (err error) {
	unlogged := l.opts.Stores.Unlogged() // Read this first, so that bytes written meanwhile are not missed.
	free, size, ok := l.usage()
	if !ok {
		l.disk.Store(unlimited) // The log notices when the disk is full.
		l.appends.Store(unlimited)
		return nil
	}
	if thorough || !l.hasAmpleSpace(free) {
		l.dirty.Store(l.opts.Stores.Dirty())
	}
	kept := margin(size) + l.dirty.Load()
	room := free - kept
	if room > kept {
		err = l.ballast.grow(size, now)
	}
	l.disk.Store(room)
	l.appends.Store(appendCredit(room, l.dirty.Load(), size) - unlogged)
	l.tight.Store(room < kept)
	switch full := room < 0; {
	case l.full.Swap(full) == full:
	case full:
		l.opts.Logger.Error("Disk is nearly full; refusing writes, but reads, deletes and purges continue", "dir", l.opts.Dir, "free_bytes", free)
	default:
		l.opts.Logger.Info("Disk has free space again", "dir", l.opts.Dir, "free_bytes", free)
	}
	return err
}

// Relieve removes some of the files that reserve disk space if the log or a checkpoint has no space left. The
// checkpointing goroutine must not call it, because that goroutine may itself be blocked on the full disk.
func (l *Ledger) Relieve(now time.Time) error {
	if l.ballast.bytes() == 0 {
		return nil
	}
	free, size, ok := l.usage()
	if !ok || l.hasAmpleSpace(free) {
		return nil
	}
	if backlog := l.opts.Stores.Backlog(); backlog <= 0 && !l.opts.Stores.LogFull() || free >= backlog+ballastAt {
		return nil
	}
	return l.release(free, size, now)
}

// MakeRoomForRecords reports whether the disk has space for a few small files, and releases some of the reserve if needed.
func (l *Ledger) MakeRoomForRecords(now time.Time) bool {
	free, size, ok := l.usage()
	if !ok || free >= ballastAt {
		return true
	}
	if err := l.release(free, size, now); err != nil {
		l.opts.Logger.Warn("Cannot release reserved disk space", "error", err)
	}
	free, _, _ = l.usage()
	return free >= ballastAt
}

func (l *Ledger) release(free, size int64, now time.Time) error {
	freed, err := l.ballast.release(size, now)
	if freed > 0 {
		l.opts.Logger.Warn("Released reserved disk space so that deleted data can be reclaimed",
			"dir", l.opts.Dir, "reserve", BallastDir, "free_bytes", free, "released_bytes", freed)
	}
	return err
}

// usage measures the disk, and records the result for callers that must not wait for a stalled one.
func (l *Ledger) usage() (free, size int64, ok bool) {
	du, ok := durable.Usage(l.opts.FS, l.opts.Dir)
	if !ok {
		return 0, 0, false
	}
	free, size = int64(min(du.AvailBytes, math.MaxInt64)), int64(min(du.TotalBytes, math.MaxInt64))
	l.free.Store(free)
	l.size.Store(size)
	return free, size, true
}

func (l *Ledger) hasAmpleSpace(free int64) bool { return free >= ampleBytes+l.dirty.Load() }

// margin returns the free space below which writes are refused, apart from the data that has yet to be written.
func margin(diskBytes int64) int64 { return min(diskBytes/keptFreeShare, keptFreeMax) }

// MeasureRoom measures the disk now, and returns how many more bytes writes and received snapshots may take. Either may
// be negative. A snapshot may take half of the margin, so that a disk can receive what an equal one was allowed to hold.
func (l *Ledger) MeasureRoom() (writes, snapshots int64) {
	free, size, ok := l.usage()
	if !ok {
		return unlimited, unlimited
	}
	writes = free - margin(size) - l.dirty.Load()
	return writes, writes + margin(size)/2
}

// MemoryRoom returns the bytes by which memory streams may still grow within both max_mem and the process's memory limit.
func (l *Ledger) MemoryRoom() int64 { return min(l.limits.memory.Load(), l.HeapRoom()) }

// HeapRoom returns the bytes by which memory streams may still grow within the process's memory limit.
func (l *Ledger) HeapRoom() int64 { return l.heap.left.Load() }
