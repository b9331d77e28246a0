package backup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

func before(revision uint64) KeysQuery {
	return KeysQuery{Revision: &revision, Before: true, Rollback: func(to string) string { return "--to " + to }}
}

func TestKeysBeforeAChange(t *testing.T) {
	r := newRig(t)
	store := r.bucket("B", 1)
	_, step := r.follow()
	must(store.PutString(r.ctx, "a", "1"))
	must(store.PutString(r.ctx, "purged", "1"))
	step()
	r.ok(must(r.js.Stream(r.ctx, "KV_B")).Purge(r.ctx, jetstream.WithPurgeSubject("$KV.B.purged")))
	must(must(natskv.Open(r.ctx, r.js, "B")).Commit(r.ctx, []natskv.Op{{Key: "a", Value: []byte("2")}, {Key: "b", Value: []byte("2")}}))
	r.ok(store.Purge(r.ctx, "a"))
	step()
	r.expectKeys(before(1), map[string]string{})
	r.expectKeys(before(2), map[string]string{"a": "1"})
	r.expectKeys(before(3), map[string]string{"a": "1"}) // Unlike revision 2, this state follows the stream purge.
	r.expectKeys(before(4), map[string]string{"a": "1"})
	_, err := r.keys(before(6))
	r.fails(err, "does not exist yet")
}

// A bucket that was deleted and created again has issued its revisions twice.
func TestLogOfABackupFollowsTheLiveBucket(t *testing.T) {
	r := newRig(t)
	for range 9 {
		must(r.bucket("B", 1).PutString(r.ctx, "old", "v"))
	}
	r.create()
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	store := r.bucket("B", 1)
	must(store.PutString(r.ctx, "k", "lost"))
	must(store.PutString(r.ctx, "k", "copied"))
	_, step := r.follow()
	must(store.PutString(r.ctx, "k", "followed"))
	r.ok(store.Delete(r.ctx, "k"))
	step()
	r.create()

	var rows []string
	o := kvclient.ChangeOptions{OnGap: func(gap api.RevisionRange) { rows = append(rows, "gap "+gap.String()) }}
	q := KeysQuery{Live: must(natskv.Open(r.ctx, r.js, "B")), Filter: ">", Notify: quiet}
	r.ok(r.store.Changes(r.ctx, r.session, q, o, func(e *kvclient.Entry) error {
		rows = append(rows, fmt.Sprint(e.Key(), " ", e.Revision()))
		return nil
	}))
	if want := []string{"gap 1", "k 2", "k 3", "k 4"}; !slices.Equal(rows, want) {
		t.Errorf("got %q, want %q", rows, want)
	}
	r.expectKeys(before(4), map[string]string{"k": "followed"})
	_, err := r.keys(before(2))
	r.fails(err, "no backup has")
}

// A restore on a new cluster skips revisions, and the new cluster is backed up to the same target.
func TestKeysOfARestoredBucketReachTheOldCluster(t *testing.T) {
	old := newRig(t)
	store := old.bucket("B", 1)
	_, step := old.follow()
	must(store.PutString(old.ctx, "k", "good"))
	good := old.now()
	must(store.PutString(old.ctx, "k", "bad"))
	step()

	r := newRigOn(t, old.dir)
	r.ok(r.restore(RestoreOptions{Bump: DefaultBump}))
	must(store.PutString(old.ctx, "k", "only on the old cluster"))
	step()
	_, step = r.follow()
	later := must(must(r.js.KeyValue(r.ctx, "B")).PutString(r.ctx, "k", "later"))
	step()

	for _, q := range []KeysQuery{before(2), {Revision: new(uint64(1))}, {Time: good}} {
		r.expectKeys(q, map[string]string{"k": "good"})
	}
	r.expectKeys(before(later), map[string]string{"k": "bad"})
	_, err := r.keys(KeysQuery{Revision: new(uint64(3))}) // The restored bucket never had it.
	r.fails(err, "no backup has")

	var rows []string
	o := kvclient.ChangeOptions{OnGap: func(gap api.RevisionRange) { rows = append(rows, "gap "+gap.String()) }}
	q := KeysQuery{Live: must(natskv.Open(r.ctx, r.js, "B")), Filter: ">", Notify: quiet}
	r.ok(r.store.Changes(r.ctx, r.session, q, o, func(e *kvclient.Entry) error {
		rows = append(rows, fmt.Sprint(e.Revision()))
		return nil
	}))
	if want := []string{"1", "2", fmt.Sprint(later)}; !slices.Equal(rows, want) {
		t.Errorf("got %q, want %q", rows, want)
	}
}

// The first writes after a restore precede the new cluster's first copy.
func TestHintsAfterARestoreAreTrue(t *testing.T) {
	old := newRig(t)
	must(old.bucket("B", 1).PutString(old.ctx, "k", "good"))
	old.create()
	r := newRigOn(t, old.dir)
	r.ok(r.restore(RestoreOptions{Bump: DefaultBump}))
	store := must(r.js.KeyValue(r.ctx, "B"))
	first := must(store.PutString(r.ctx, "k", "bad"))
	second := must(store.PutString(r.ctx, "k", "worse"))
	r.create()

	for revision, want := range map[uint64]string{
		first:  "the nearest earlier state precedes a restore or recovery: --to ",
		second: fmt.Sprintf("the nearest earlier state also undoes revision %d: --to ", first),
	} {
		q := before(revision)
		q.Live, q.Filter = must(natskv.Open(r.ctx, r.js, "B")), ">"
		q.Notify = func(text string) { t.Errorf("before %d: unexpected note: %s", revision, text) }
		_, err := r.store.ReadKeys(r.ctx, r.session, q)
		if e, ok := errors.AsType[*cli.Error](err); !ok || !strings.HasPrefix(e.Hints[0], want) {
			t.Errorf("before %d: got %#v, want the hint %q", revision, err, want)
		}
	}
}
