package cluster

import (
	"fmt"
	"sync/atomic"
	"time"
)

// A stalled fsync returns no error and may still complete. The groups that this server leads transfer leadership by
// themselves; see replica.considerTransfer. This file handles the other effects of a stall.
const (
	// stallMax is how long an fsync may take before the server reports itself unhealthy.
	stallMax = 3 * time.Second
	// lagsAfter is how long an fsync may take before reads are forwarded to other servers, because the local replicas
	// cannot apply newer writes meanwhile.
	lagsAfter = time.Second
)

// diskStall tracks a slow fsync.
type diskStall struct {
	lags  atomic.Bool // the local replicas are falling behind
	since time.Time   // the start of the fsync that was logged as stalled, or zero; owned by the tick loop
}

// checkStall logs the beginning and the end of a disk stall.
func (u *upkeep) checkStall(now time.Time) {
	age := u.c.Log.SyncAge()
	u.stall.lags.Store(age > lagsAfter || u.room.AppendsPaused())
	switch {
	case age > stallMax && u.stall.since.IsZero() && !u.c.Log.NoSpace(): // Package quota reports a full disk.
		u.stall.since = now.Add(-age)
		u.c.opts.Logger.Warn("Disk stall detected; transferring leadership where possible, and local replicas will lag until fsync completes",
			"dir", u.c.opts.Dir, "duration", age.Round(time.Second))
	case age <= stallMax && !u.stall.since.IsZero():
		u.c.opts.Logger.Info("Disk stall ended", "dir", u.c.opts.Dir, "duration", now.Sub(u.stall.since).Round(100*time.Millisecond))
		u.stall.since = time.Time{}
	}
}

func (u *upkeep) stallText(age time.Duration) string {
	return fmt.Sprintf("the disk of %s has not completed an fsync for %s", u.c.opts.Dir, age.Round(time.Second))
}
