package backup

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// auditRest is the ratio of the pause between two audits to the duration of the last one. The pause scales because
// listing a long chain takes many requests.
const auditRest = 50

const auditPauseMax = 10 * time.Minute

// audit checks regularly, in the background, that the files of a follower's chain are still in the target, and that no
// other follower is doing the same work.
type audit struct {
	f       *Follower
	running sync.WaitGroup
	result  atomic.Pointer[auditResult] // set by the running audit when it ends
	busy    bool
	due     time.Time
	since   time.Time // the time of the follower's last checkpoint when the previous audit started
}

type auditResult struct {
	backup string
	took   time.Duration
	err    error
}

// poll starts an audit if one is due. It returns an error if a finished audit has found that w must stop.
func (a *audit) poll(ctx context.Context, w *writer) error {
	if r := a.result.Swap(nil); r != nil {
		a.busy, a.due = false, time.Now().Add(max(3*a.f.Interval, min(auditRest*r.took, auditPauseMax)))
		switch {
		case errors.Is(r.err, errYield):
			return r.err
		case asDamage(r.err) != nil && r.backup == w.head.ID:
			w.head.Problem, w.saved.stale = r.err.Error(), true
			a.f.complete.Store(nil)
			return fmt.Errorf("backup %s is damaged, so a new one begins: %w", w.head.ID, r.err)
		case r.err != nil:
			a.f.Notify(fmt.Sprintf("cannot check the files of backup %s: %v", r.backup, r.err))
		}
	}
	if a.busy || w.head.Manifests == 0 || time.Now().Before(a.due) {
		return nil
	}
	id, owner, files, since := w.head.ID, w.head.Owner, w.chain, a.since
	a.busy, a.since = true, w.head.To
	a.running.Go(func() {
		began := time.Now()
		err := a.f.Store.checkPresent(ctx, files)
		if err == nil && !since.IsZero() {
			err = a.f.checkRivals(ctx, owner, since)
		}
		a.result.Store(&auditResult{id, time.Since(began), err})
	})
	return nil
}
