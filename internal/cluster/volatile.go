package cluster

import (
	"fmt"
	"strings"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// volatileBytesMin is the memory that the logs of memory streams may always take, so that a server at its memory limit
// still has room for the entries in flight.
const volatileBytesMin = 8 << 20

// errMemoryRestarted is why a replica in memory does not open after a restart, unless it can replay its log.
var errMemoryRestarted = fmt.Errorf("%w: it was kept in memory, and the server has restarted", replica.ErrStateLost)

// volatileConfig returns the replica.Config.Volatile of the stream's local member.
func (s *Stream) volatileConfig() *replica.VolatileConfig {
	if storeOf(s.Config()) != storeMemory {
		return nil
	}
	return &replica.VolatileConfig{
		Voters: func() (even, alone bool) {
			a := s.Assignment()
			return mayBeEven(a), len(a.Members()) == 1
		},
		DiskFits: s.c.upkeep.room.Fits,
	}
}

// mayBeEven reports whether a stream has an even number of replicas, or will once its plan is done.
func mayBeEven(a *meta.Stream) bool {
	return len(a.Replicas)%2 == 0 || a.Plan != nil && len(a.Target())%2 == 0
}

// configureLog lets the log use the rows of the directory's format, and fits the logs of memory streams into the memory
// that the streams leave. Those logs give way to stored data, so they cause no refusal under max_mem.
func (u *upkeep) configureLog() {
	if u.c.Identity().Format >= meta.FormatIdentity {
		u.c.Log.AllowLossRows()
	}
	limit := max(volatileBytesMin, u.room.MemoryRoom())
	if kept := u.c.opts.LogKept; kept != 0 {
		limit = int64(kept) << 10 // A test then needs few writes to reach it.
	}
	u.c.Log.LimitVolatile(limit)
}

// lostByRestart reports whether a restart alone explains why a replica has a log but no state.
func lostByRestart(l *local, log *wal.State) bool {
	return l.kind == storeMemory && (log.Damage == nil || log.Forgotten)
}

// isMemoryRestart reports whether err is errMemoryRestarted. It compares the text, because a health record has only that.
func isMemoryRestart(err error) bool {
	return err != nil && strings.Contains(err.Error(), errMemoryRestarted.Error())
}
