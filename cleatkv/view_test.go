package cleatkv_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

func TestViewDropsKeysThatAreGone(t *testing.T) {
	purge := func(r *rig) {
		check(must(r.js.Stream(r.ctx, "KV_B")).Purge(r.ctx, jetstream.WithPurgeSubject("$KV.B.gone")))
	}
	for name, remove := range map[string]func(*rig, *cleatkv.View){
		"deleted":   func(r *rig, _ *cleatkv.View) { check(r.kv.Delete(r.ctx, "gone")) },
		"purged":    func(r *rig, _ *cleatkv.View) { purge(r) },
		"recreated": func(r *rig, _ *cleatkv.View) { r.recreate(); r.put("kept", "new") },
		"in an outage": func(r *rig, v *cleatkv.View) {
			r.disconnect()
			purge(r)
			r.is(v.Err(), cleatkv.ErrUnavailable)
			if v.Snapshot().Len() != 2 {
				r.Error("the last snapshot was not kept")
			}
			r.link.down.Store(false)
		},
		"skipped": func(r *rig, _ *cleatkv.View) {
			r.link.deaf.Lock()
			defer r.link.deaf.Unlock()
			for i := range 32 {
				r.put("kept", strings.Repeat("x", 512<<10))
				if i == 24 {
					check(r.kv.Delete(r.ctx, "gone"))
					purge(r)
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "kv { change_log_size: 1MB }", jetstream.KeyValueConfig{})
			r.put("outside.first", "1") // It pins the bucket's first revision.
			r.put("kept", "1")
			r.put("gone", "1")
			view := must(r.b.View(r.ctx, "*"))
			defer view.Close()
			before := view.Snapshot()
			remove(r, view)
			wait.True(r, "the view is current", func() bool {
				kept, _ := view.Snapshot().Get("kept")
				return view.Snapshot().Len() == 1 && string(kept) == r.get("kept") && view.Err() == nil
			})
			if before.Len() != 2 {
				t.Error("an earlier snapshot has changed")
			}
		})
	}
}

func TestViewNoticesExpiryAndItsEnd(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{TTL: 2 * time.Second})
	view := must(r.b.View(r.ctx, ">"))
	r.put("k", "v")
	wait.True(r, "the key appears", func() bool { return view.Snapshot().Len() == 1 })
	wait.True(r, "the key expires", func() bool { return view.Snapshot().Len() == 0 })
	for range view.Updates(r.ctx) {
		r.nc.Close()
	}
	check(r.ctx.Err())
	r.is(view.Err(), cleatkv.ErrUnavailable)
}

func TestRangesSpanPages(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{Metadata: map[string]string{"cleat.retain": "1h"}})
	const n = 700
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		for i := range n {
			tx.Put(fmt.Sprintf("k%03d", i*3%n), make([]byte, 2000))
		}
		return nil
	}))
	check(r.kv.Delete(r.ctx, "k300"))
	for o, want := range map[cleatkv.RangeOptions]int{
		{}: n - 1, {Revision: n}: n, {Revision: n + 1, KeysOnly: true}: n - 1,
		{After: "k099", Before: "k600", KeysOnly: true}: 499, {After: "k099", Before: "k600", Revision: n}: 500,
	} {
		got := must(collect(r.b.Range(r.ctx, ">", o)))
		sorted := slices.IsSortedFunc(got, func(a, b cleatkv.Entry) int { return strings.Compare(a.Key, b.Key) })
		if len(got) != want || !sorted || (got[0].Value == nil) != o.KeysOnly {
			t.Errorf("%+v: %d keys, want %d; sorted: %t", o, len(got), want, sorted)
		}
	}
	if got := must(collect(r.b.Changes(r.ctx, ">", 2))); len(got) != n || !got[n-1].Deleted {
		t.Errorf("%d changes", len(got))
	}
}
