package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// upkeep keeps what this server holds durable, compact, and within the room that there is.
type upkeep struct {
	c     *Cluster
	room  *quota.Ledger
	timed timed
	small checkpointQueue
	slack compactionSlack

	removals    quota.RemovalSpace
	removable   atomic.Int64 // the bytes of this server's buckets that have a window on disk
	reclaiming  atomic.Bool  // compaction has more space to return
	spaceWanted atomic.Bool  // a removal has waited since the last round of maintenance
	round       reclaimRound

	markerTurn sync.Mutex // see Stream.markerStep
}

func newUpkeep(c *Cluster) *upkeep {
	o := &c.opts
	u := &upkeep{c: c, room: quota.NewLedger(quota.Options{
		FS: o.FS, Dir: o.Dir, Stores: usage{c}, Limits: o.Allowance, Heap: quota.ReadHeap, Logger: o.Logger,
	})}
	c.Handle(peer.KindRemovalRoom, u.removals.Receive)
	return u
}

// usage adapts this server's log and engines to quota.Stores.
type usage struct{ c *Cluster }

func (u usage) LogFull() bool { return u.c.Log.NoSpace() }

func (u usage) Unlogged() int64 { return u.c.Log.Unwritten() }

func (u usage) Held() (held quota.Bytes) {
	streams := u.c.Streams()
	for _, s := range streams {
		var bytes int64
		if r := s.rep.Load(); r != nil {
			bytes = r.Reserve(0) // Read first, so a write that is applied meanwhile is counted twice rather than missed.
		}
		switch m := s.Machine(); {
		case m == nil:
		case s.Config().Storage == api.MemoryStorage:
			held.Memory += bytes + int64(m.StoredBytes())
		default:
			held.File += bytes + int64(m.StoredBytes())
		}
	}
	u.c.barAuxiliary(streams, held)
	return held
}

func (u usage) Dirty() int64 {
	return u.sum(func(l *local) int64 { return max(0, l.engine.Dirty()) })
}

func (u usage) Unflushed() int64 {
	return u.sum(func(l *local) int64 {
		if e, ok := l.engine.(storage.Flusher); ok {
			return max(0, e.Unflushed())
		}
		return max(0, l.engine.Dirty())
	})
}

func (u usage) Backlog() int64 {
	return u.c.metaEngine.Dirty() + u.c.stores.dropBacklog.Load() +
		u.sum(func(l *local) int64 { return l.engine.Dirty() + min(l.engine.Reclaimable(), 1) })
}

func (u usage) sum(of func(*local) int64) (bytes int64) {
	for _, s := range u.c.Streams() {
		if l := s.local.Load(); l != nil {
			bytes += of(l)
		}
	}
	return bytes
}

// updateQuota refreshes the measured storage use and free disk space, and lets a write-ahead log that is out of space
// retry.
func (u *upkeep) updateQuota(now time.Time, thorough bool) {
	if u.c.Log.NoSpace() {
		u.c.Log.LookForSpace()
	}
	u.c.Report("disk", u.room.Count(now, thorough))
}

// CountStorage measures the storage that this server's max_file and max_mem apply to. It is called once the streams are
// open, because earlier measurements miss some of them.
func (c *Cluster) CountStorage() { c.upkeep.room.CountHeld() }

// checkpointBytes returns how much unwritten data in memory triggers a checkpoint. The threshold is lower on a small
// disk, where that data and its log entries would take a large share of the space.
func (u *upkeep) checkpointBytes() int64 {
	if size := u.room.DiskBytes(); size > 0 {
		return min(checkpointBytes, max(size/32, 256<<10))
	}
	return checkpointBytes
}

// reserve checks that this server has space for a write. Only the leader charges the write to its storage quota, so
// forwarding and retries do not count it twice. The leader also adds the write's size to the replica's reserved bytes,
// so that a measurement of the storage in use includes the write before it is applied. It does so even if the write
// does not fit.
func (u *upkeep) reserve(g *group, r *replica.Replica, p *stream.Proposal) (reserved int64, fits bool) {
	s := g.stream
	if s != nil && s.auxiliaryBarred(p) {
		return 0, false
	}
	if s == nil || !p.Stores() {
		return 0, true
	}
	if m := s.Machine(); m != nil && r.Status().Leading {
		reserved = int64(p.Len()) + m.Growth(p)
		r.Reserve(reserved) // Reserve before charging, because a recount may overwrite the charge at any moment.
		fits = !g.followersAreFull(r) && u.room.Admit(s.Config().Storage, reserved)
		if fits && s.Config().Storage == api.MemoryStorage {
			fits = !s.overfull() && (u.room.AdmitHeap(reserved) || m.OnlyRenews(p))
		}
	} else {
		fits = !u.room.Bars(s.Config().Storage) || g.othersHaveSpace(r)
	}
	return reserved, fits || onlyMarkers(p) && s.deletes(p)
}
