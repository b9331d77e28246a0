package cluster

import (
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/cluster/sweep"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// Stats holds the log and group statistics for monitoring.
type Stats struct {
	Log    wal.Stats
	Groups []GroupStats // sorted by name

	DiskSize, DiskFree int64         // of the data directory's file system, in bytes; DiskSize is 0 if unknown
	ClockSkew          time.Duration // see Cluster.ClockSkew

	Progress progress.Server
	Sweep    sweep.Status

	ReadLeases ReadLeaseStats
}

// GroupStats holds the statistics of one group with a local replica.
type GroupStats struct {
	Name      string // "meta", or account and stream like "$G/KV_b"
	Leading   bool   // the local replica is the leader
	Quiesced  bool   // the group is idle and sends no heartbeats
	Term      uint64
	Committed uint64
	Applied   uint64
	Stopped   bool // the replica stopped: its state or log cannot be trusted
}

// Stats returns the server's Raft, log and disk statistics. Any goroutine may call it, also before the server has joined.
func (c *Cluster) Stats() Stats {
	f := Stats{Progress: c.Progress(), ClockSkew: c.ClockSkew(), ReadLeases: readLeaseStats(&c.leaseStats)}
	if c.Meta() != nil { // The log is opened before the meta group, and a server that has not joined has neither.
		f.Log, f.Sweep = c.Log.Stats(), c.SweepStatus()
	}
	f.DiskSize, f.DiskFree = c.upkeep.room.DiskBytes(), c.upkeep.room.DiskFreeBytes()
	for _, g := range c.groups() {
		r := g.rep.Load()
		if r == nil {
			continue
		}
		st := r.Status()
		name := "meta"
		if g.stream != nil {
			name = g.stream.key.Account + "/" + g.stream.key.Name
		}
		f.Groups = append(f.Groups, GroupStats{
			Name: name, Leading: st.Leading, Quiesced: st.Quiesced, Term: st.Term,
			Committed: st.Committed, Applied: st.Applied, Stopped: st.Stopped != nil,
		})
	}
	slices.SortFunc(f.Groups, func(a, b GroupStats) int { return strings.Compare(a.Name, b.Name) })
	return f
}

// ReadLeaseStats is a snapshot of the counters in replica.ReadLeaseStats.
type ReadLeaseStats struct {
	Held                            int64
	LocalReads, Fallbacks, Timeouts uint64
}

func readLeaseStats(s *replica.ReadLeaseStats) ReadLeaseStats {
	return ReadLeaseStats{Held: s.Held.Load(), LocalReads: s.LocalReads.Load(), Fallbacks: s.Fallbacks.Load(), Timeouts: s.Timeouts.Load()}
}
