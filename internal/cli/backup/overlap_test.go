package backup

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// While a follower makes its periodic full copy, the previous backup continues. It can therefore have later revisions of a
// bucket than the backup that ends last.
func TestRestoreUsesLatestRevisionsOfOverlappingBackups(t *testing.T) {
	t.Run("deleted", func(t *testing.T) { testOverlappingBackups(t, true) })
	t.Run("without a leader", func(t *testing.T) { testOverlappingBackups(t, false) })
}

func testOverlappingBackups(t *testing.T, deleted bool) {
	r := newRig(t)
	b := r.bucket("B", 1)
	r.bucket("other", 1)
	previous, stepPrevious := r.follow()
	must(b.PutString(r.ctx, "a", "1"))
	f := &Follower{Store: r.store, Session: r.session, Options: Options{Notify: quiet}}
	next := f.newWriter()
	next.head.Owner = previous.head.Owner
	r.Cleanup(next.close)
	r.ok(errors.Join(f.step(r.ctx, next)))
	must(b.PutString(r.ctx, "a", "2"))
	stepPrevious()
	want := r.dump("B")

	if deleted {
		r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	}
	v := must(next.source.survey(r.ctx, nil))
	if !deleted {
		v.streams["KV_B"] = nil // It has no leader.
	}
	must(next.checkpoint(r.ctx, v))
	r.expect(time.Time{}, want)
	if got := strings.Count(r.notes, "was deleted, so it is restored as of"); (got == 1) != deleted {
		t.Errorf("deleted: %v, but the restore says: %s", deleted, r.notes)
	}
}
