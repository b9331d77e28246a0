package cluster

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
)

const (
	// shedEvery is how long the disk must be full before leadership is transferred, and the interval between attempts.
	shedEvery = 300 * time.Millisecond
	// fullReportTTL is how long a peer's report of a full disk is valid. The peer repeats it on every tick.
	fullReportTTL = time.Second
)

// fullDisks tracks which servers have no disk space for writes. The leader decides whether a write fits, so a leader
// with a full disk would refuse all writes. It therefore transfers the leadership of every group in which a majority
// still has free space.
type fullDisks struct {
	local atomic.Bool
	peers atomic.Bool // reported is not empty
	next  time.Time   // of the next transfer attempt; owned by the tick loop

	mu       sync.Mutex
	reported map[uint64]time.Time
}

func newFullDisks(p *peers.Peers) *fullDisks {
	f := &fullDisks{reported: make(map[uint64]time.Time)}
	p.Handle(peer.KindDiskFull, func(from uint64, _ []byte) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.reported[from] = time.Now()
		f.peers.Store(true)
		return nil
	})
	return f
}

// has reports whether a peer's disk is full.
func (f *fullDisks) has(server uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Since(f.reported[server]) < fullReportTTL
}

// expire drops the reports that are no longer valid.
func (f *fullDisks) expire(now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.reported, func(_ uint64, at time.Time) bool { return now.Sub(at) >= fullReportTTL })
	f.peers.Store(len(f.reported) > 0)
}

// update records whether the local disk is full. It returns true once per shedEvery while the disk stays full, to make
// the caller transfer leadership to servers that have space.
func (f *fullDisks) update(full bool, now time.Time) (shed bool) {
	if was := f.local.Swap(full); !full || !was {
		f.next = now.Add(shedEvery)
	}
	if now.Before(f.next) {
		return false
	}
	f.next = now.Add(shedEvery)
	return true
}

// DiskFull reports whether this server's disk has no space for writes.
func (c *Cluster) DiskFull() bool { return c.full.local.Load() }

// MeasureDiskFull is DiskFull with a new measurement, so it also works while the server stops.
func (c *Cluster) MeasureDiskFull() bool {
	if c.opts.MessagesOnly {
		return false
	}
	room, _ := c.upkeep.room.MeasureRoom()
	return room < 0
}

// checkFullDisk checks whether this server's disk is full. While it is, the server tells its peers so and transfers the
// leadership of its groups to servers that have space.
func (c *Cluster) checkFullDisk(now time.Time) {
	c.full.expire(now)
	shed := c.full.update(c.upkeep.room.Full() || c.Log.NoSpace(), now)
	if !c.DiskFull() {
		return
	}
	for _, server := range c.PeerIDs() {
		c.SendBytes(server, peer.LaneRaft, peer.KindDiskFull, nil)
	}
	if shed {
		c.shedLeadership()
	}
}

func (c *Cluster) shedLeadership() {
	for _, g := range c.groups() {
		r := g.rep.Load()
		if r == nil {
			continue
		}
		st := r.Status()
		if st.Leader != r.ID() { // Do not use st.Leading, which may never become true on a leader that cannot write.
			continue
		}
		voters := slices.DeleteFunc(g.votersWithSpace(&st), func(id uint64) bool { return !st.CanTakeOver(id) || g.stateless.has(id) })
		voters = g.nearest(voters)
		if len(voters) > 0 {
			to := voters[uint64(g.id)%uint64(len(voters))] // Spread the groups over the other servers.
			g.shard.Call(func() { r.Transfer(to) })
		}
	}
}

// votersWithSpace returns the voters on other reachable servers that have free disk space, or nil if those voters are
// not a majority. Without such a majority, a write could commit only by using the space that a full disk reserves for
// deletes, so it must be refused.
func (g *group) votersWithSpace(st *replica.Status) []uint64 {
	voters := slices.DeleteFunc(slices.Clone(st.Conf.GetVoters()), func(id uint64) bool {
		server := g.server(id)
		return !g.c.Reachable(server) || g.c.full.has(server)
	})
	if 2*len(voters) <= len(st.Conf.GetVoters()) {
		return nil
	}
	return voters
}

// followersAreFull reports whether every majority includes a follower with a full disk. A leader with a larger disk must
// then refuse writes, or they would take the space that those followers need to free anything.
func (g *group) followersAreFull(r *replica.Replica) bool {
	if !g.c.full.peers.Load() {
		return false
	}
	st, full := r.Status(), 0
	for _, id := range st.Conf.GetVoters() {
		if g.c.full.has(g.server(id)) {
			full++
		}
	}
	return 2*full >= len(st.Conf.GetVoters())
}

// commitsWithoutUs reports whether a majority of other servers is reachable, and has committed an entry or has space for it.
func (g *group) commitsWithoutUs(committed bool) bool {
	st, others := g.status(), 0
	for _, id := range st.Conf.GetVoters() {
		if server := g.server(id); g.c.Reachable(server) && (committed || !g.c.full.has(server)) {
			others++
		}
	}
	return 2*others > len(st.Conf.GetVoters())
}

// othersHaveSpace reports whether this server's disk is full but a majority of the group's voters has space. A follower
// then forwards a write to the leader instead of refusing it.
func (g *group) othersHaveSpace(r *replica.Replica) bool {
	st := r.Status()
	return g.c.DiskFull() && g.votersWithSpace(&st) != nil
}

// UnfitValueBytes returns the size of the largest value that a local stream allows, if the disk has no space for one, and
// otherwise 0. A refused write takes no space, so such a disk may never count as full.
func (c *Cluster) UnfitValueBytes(payloadMax int) (largest int64) {
	if c.opts.MessagesOnly || c.upkeep.room.Fits(int64(payloadMax)) {
		return 0
	}
	for _, s := range c.Streams() {
		size := int64(payloadMax)
		if limit := int64(s.Config().MaxMsgSize); limit > 0 {
			size = min(size, limit)
		}
		if s.Machine() != nil && !c.upkeep.room.Fits(size) {
			largest = max(largest, size)
		}
	}
	return largest
}
