package cleatkv

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/natskv"
)

// guardedAttempts is how often a fenced transaction tries with guards. Then it goes without, because other writers of a
// key that it does not read could starve it.
const guardedAttempts = 4

// probesMax bounds the concurrent requests of guard.
const probesMax = 256

var errUnguarded = errors.New("a write with an unknown outcome could undo later writes")

// commitFenced is commit for a transaction with fences. If its outcome is unknown, it may still arrive while the locks
// are held, and must not undo their holder's later writes then. So every write expects its key's revision, or else the
// unknown outcome ends the locks.
func (b *Bucket) commitFenced(ctx context.Context, ops []natskv.Op, fences []*Lock, attempt int) (uint64, error) {
	// On other servers, the check of a fence needs a write without a condition to carry it.
	if len(fences) == 0 || !b.core.ReportsEpoch() {
		return b.commit(ctx, ops)
	}
	if attempt < guardedAttempts {
		b.guard(ctx, ops)
	}
	revision, err := b.commit(ctx, ops)
	if errors.Is(err, ErrUnknownOutcome) && slices.ContainsFunc(ops, func(op natskv.Op) bool { return op.Revision == nil }) {
		for _, l := range fences {
			l.ctx.lose(errUnguarded)
		}
	}
	return revision, err
}

// guard makes the writes of unread keys expect their current revisions. It ignores errors, which the commit will meet too.
func (b *Bucket) guard(ctx context.Context, ops []natskv.Op) {
	for some := range slices.Chunk(ops, probesMax) {
		var probes sync.WaitGroup
		for i := range some {
			op := &some[i]
			if op.Revision != nil {
				continue
			}
			probes.Go(func() {
				_ = b.persist(ctx, func() error {
					revision, err := b.core.ProbeRevision(ctx, op.Key)
					if err == nil {
						op.Revision = &revision
					}
					return err
				})
			})
		}
		probes.Wait()
	}
}
