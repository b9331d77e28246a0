package backup

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// keeper prunes the target in the background for the active follower. A standby never prunes, and the backup that it
// would continue is the newest, which a prune always keeps.
type keeper struct {
	f       *Follower
	running sync.WaitGroup
	busy    atomic.Bool
	due     time.Time
	pruned  string // the backup that was being written during the last prune
}

// poll starts a prune if one is due. No writer but w may be open until busy is false again.
func (k *keeper) poll(ctx context.Context, w *writer) {
	f, first := k.f, k.due.IsZero()
	if f.Keep == nil || w.head.Manifests == 0 || time.Now().Before(k.due) || !k.busy.CompareAndSwap(false, true) {
		return
	}
	k.due = time.Now().Add(max(f.Interval, min(*f.Keep/2, f.FullInterval, time.Hour)))
	// A clock that is ahead, here or in the cluster, must not make backups look old.
	own, now := w.head.identity(), time.Now()
	if w.head.To.Before(now) {
		now = w.head.To
	}
	k.pruned = own.ID
	k.running.Go(func() {
		defer k.busy.Store(false)
		pruned, err := f.Store.prune(ctx, now, *f.Keep, false, own)
		for _, s := range pruned {
			f.Notify(fmt.Sprintf("deleted backup %s (%s)", s.ID, cli.Bytes(uint64(s.Bytes))))
		}
		if err != nil && ctx.Err() == nil {
			f.Notify(fmt.Sprintf("warning: cannot prune, will retry: %v", err))
		}
		if first && f.Store.KeepsDeleted(ctx) {
			f.Notify(VersionedWarning)
		}
	})
}

// VersionedWarning is the warning for a target in which Store.KeepsDeleted is true.
const VersionedWarning = "warning: the S3 bucket is versioned, so prune frees no space; add a lifecycle rule that expires noncurrent versions"
