package cluster

import (
	"fmt"
	"sync/atomic"
	"time"
)

// A sync that hangs fails nothing, and may come to an end yet. What this server leads goes to others by
// itself, see replica.considerTransfer; here is what else is done until then.
const (
	// stallMax is how long a sync may take before the server says that it is not healthy.
	stallMax = 3 * time.Second
	// lagsAfter is how long one may take before reads are answered by servers with a better disk: what was
	// written since is not executed here.
	lagsAfter = time.Second
)

// diskStall is what is known of a sync that takes long.
type diskStall struct {
	lags  atomic.Bool // replicas here fall behind
	since time.Time   // when the sync began that was logged, zero if none was; owned by the tick loop
}

// checkStall logs the beginning and the end of a disk stall.
func (u *upkeep) checkStall(now time.Time) {
	age := u.c.log.SyncAge()
	u.stall.lags.Store(age > lagsAfter)
	switch {
	case age > stallMax && u.stall.since.IsZero() && !u.c.log.NoSpace(): // Package quota reports a full disk.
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
