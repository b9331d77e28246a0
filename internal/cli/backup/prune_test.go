//go:build unix

package backup

import (
	"errors"
	"testing"
	"time"
)

// After a periodic full copy, the follower has two open backups, and either can have the later checkpoint.
func TestPruneSparesBothBackupsOfAHandover(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	f := &Follower{Store: r.store, Session: r.session, Options: Options{Notify: quiet}, id: "follower"}
	stepAndPrune := func(w *writer, want int) {
		t.Helper()
		must(b.PutString(r.ctx, "a", "1"))
		r.ok(errors.Join(f.step(r.ctx, w)))
		if pruned := must(r.store.Prune(r.ctx, time.Now().Add(time.Minute), 0, false)); len(pruned) != want {
			t.Fatalf("pruned %d backups, want %d", len(pruned), want)
		}
	}
	current := must(f.takeOver(r.ctx))
	stepAndPrune(current, 0)
	stepAndPrune(current, 0)
	next := f.newWriter()
	defer next.close()
	next.head.Owner = current.head.Owner
	stepAndPrune(next, 0)
	stepAndPrune(current, 0)
	current.close()
	stepAndPrune(next, 1)
	r.expect(time.Time{}, r.dump("B"))
}
