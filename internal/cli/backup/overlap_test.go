package backup

import (
	"errors"
	"os"
	"path/filepath"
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

func TestRestoreFailsIfTheOverlappingBackupIsUnusable(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	r.bucket("other", 1)
	previous, stepPrevious := r.follow()
	f := &Follower{Store: r.store, Session: r.session, Options: Options{Notify: quiet}}
	next := f.newWriter()
	next.head.Owner = previous.head.Owner
	r.Cleanup(next.close)
	r.ok(errors.Join(f.step(r.ctx, next)))
	must(b.PutString(r.ctx, "a", "1"))
	stepPrevious()
	v := must(next.source.survey(r.ctx, nil))
	v.streams["KV_B"] = nil
	must(next.checkpoint(r.ctx, v))
	r.ok(os.Remove(filepath.Join(r.dir, manifestName(previous.head.ID, 0))))
	r.fails(r.restore(RestoreOptions{Streams: []string{"KV_B"}, As: "C"}), "data may be missing")
	r.noted("may have later revisions")
	must(r.js.KeyValue(r.ctx, "C"))
}

func TestRestoreFailsOnlyIfADamagedBackupMayMatter(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	var times []time.Time
	var ids []string
	for range 3 {
		must(b.PutString(r.ctx, "a", "1"))
		ids = append(ids, r.create().ID)
		time.Sleep(5 * time.Millisecond) // IDs count milliseconds.
		times = append(times, r.now())
		time.Sleep(5 * time.Millisecond)
	}
	r.ok(os.Truncate(filepath.Join(r.dir, ids[1], headName), 5))
	r.ok(r.restore(RestoreOptions{As: "latest"}))
	r.ok(r.restore(RestoreOptions{As: "before", To: times[0]}))
	r.ok(r.restore(RestoreOptions{As: "named", Backup: ids[0]}))
	r.fails(r.restore(RestoreOptions{As: "during", To: times[1]}), "data may be missing")
	must(r.js.KeyValue(r.ctx, "during"))

	r.ok(os.RemoveAll(filepath.Join(r.dir, ids[0])))
	r.ok(os.RemoveAll(filepath.Join(r.dir, ids[2])))
	r.create("B") // The damaged backup may have other streams.
	r.fails(r.restore(RestoreOptions{As: "selection"}), "data may be missing")
}
