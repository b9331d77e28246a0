package backup

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
)

// keys returns the values of bucket B in the backup.
func (r *rig) keys(q KeysQuery) (map[string]string, error) {
	q.Live, q.Filter = must(natskv.Open(r.ctx, r.js, "B")), ">"
	if q.Notify == nil {
		q.Notify = quiet
	}
	if q.Rollback == nil {
		q.Rollback = func(to string) string { return "--to " + to }
	}
	found, err := r.store.ReadKeys(r.ctx, r.session, q)
	if err != nil {
		return nil, err
	}
	values := map[string]string{}
	for _, e := range found.Entries {
		if !e.Deleted {
			values[e.Key] = string(e.Value)
		}
	}
	return values, nil
}

func (r *rig) expectKeys(q KeysQuery, want map[string]string) {
	r.Helper()
	if got, err := r.keys(q); err != nil || !maps.Equal(got, want) {
		r.Fatalf("%+v: got %v, %v, want %v", q, got, err, want)
	}
}

func TestKeysAtEveryMomentOfAnEncryptedBackup(t *testing.T) {
	r, random, identity := newRig(t), rand.New(rand.NewPCG(70, 1)), must(age.GenerateX25519Identity())
	r.ok(r.store.AddRecipient(identity.Recipient().String()))
	b, values := r.bucket("B", 3), map[string]string{}
	s := must(r.js.Stream(r.ctx, "KV_B"))
	_, step := r.follow()
	moments := map[*KeysQuery]map[string]string{}
	for i := range 30 {
		switch key := fmt.Sprint("k", random.IntN(4)); random.IntN(8) {
		case 0:
			step()
			r.ok(s.Purge(r.ctx))
			clear(values)
		case 1:
			step()
			r.ok(b.Purge(r.ctx, key))
			delete(values, key)
		case 2:
			r.ok(b.Delete(r.ctx, key))
			delete(values, key)
		default:
			values[key] = fmt.Sprint(i)
			moments[&KeysQuery{Revision: new(must(b.PutString(r.ctx, key, values[key])))}] = maps.Clone(values)
		}
		moments[&KeysQuery{Time: r.now()}] = maps.Clone(values)
	}
	must(b.PutString(r.ctx, "last", ""))
	step()
	_, err := r.keys(KeysQuery{Time: r.lastTime()})
	r.fails(err, "is encrypted")
	r.store.identities = []age.Identity{identity}
	for q, want := range moments {
		r.expectKeys(*q, want)
	}
}

func TestKeysReportASplitTransaction(t *testing.T) {
	r := newRig(t)
	r.bucket("B", 1)
	_, step := r.follow()
	b := must(natskv.Open(r.ctx, r.js, "B"))
	for range 2 {
		must(b.Commit(r.ctx, []natskv.Op{{Key: "db.a"}, {Key: "db.b"}, {Key: "_shape"}}))
		step()
	}
	read := func(filter string, revision uint64) *Keys {
		return must(r.store.ReadKeys(r.ctx, r.session, KeysQuery{Live: b, Filter: filter, Revision: &revision, Notify: quiet}))
	}
	if txn := read("db.>", 4).Transaction; !txn.Split() || txn.From != 4 || txn.To != 6 {
		t.Errorf("the transaction is %+v", txn)
	}
	for filter, shape := range map[string]uint64{"db.a": 6, "db.b": 3} {
		if k := read(filter, 4); k.Transaction.Split() || k.Shapes[len(k.Shapes)-1].Revision != shape {
			t.Errorf("%s: got %+v with %+v, want the shape of revision %d", filter, k.Transaction, k.Shapes, shape)
		}
	}
}

func TestKeysWaitForTheNextCheckpoint(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	_, step := r.follow()
	must(b.PutString(r.ctx, "k", "v"))
	r.expectKeys(KeysQuery{Time: r.now(), Notify: func(string) { step() }}, map[string]string{"k": "v"})
}

func TestGapStartsWithTheEdit(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	_, step := r.follow()
	must(b.PutString(r.ctx, "k", "before"))
	must(r.js.UpdateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", TTL: time.Hour, Storage: jetstream.MemoryStorage}))
	must(b.PutString(r.ctx, "k", "after"))
	step()
	edit := must(r.session.API().Events(r.ctx, "KV_B", ">"))[0]
	r.expectKeys(KeysQuery{Time: edit.Before()}, map[string]string{"k": "before"})
	_, err := r.keys(KeysQuery{Time: edit.Time})
	r.fails(err, "in a gap")
	r.expect(time.Time{}, r.dump("B"))
	if report := must(r.store.Verify(r.ctx)); len(report.Damage) > 0 {
		t.Fatal(report.Damage)
	}
}

func TestKeysRefuseAmbiguityAndDamage(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "first"))
	first, then := r.create(), r.now()
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	must(r.bucket("B", 1).PutString(r.ctx, "k", "second"))
	r.create()
	_, err := r.keys(KeysQuery{Revision: new(uint64(1))})
	r.fails(err, "ambiguous")
	_, err = r.keys(KeysQuery{Time: then})
	r.fails(err, "another bucket")
	_, err = r.keys(KeysQuery{Time: then, Backup: first.ID})
	r.fails(err, "no continuous backup covers")
	r.expectKeys(KeysQuery{Time: *first.To, Backup: first.ID}, map[string]string{"k": "first"})

	other := newRigOn(t, r.dir)
	other.bucket("B", 1)
	other.create()
	r.expectKeys(KeysQuery{Time: r.now()}, map[string]string{"k": "second"})

	for _, name := range r.files() {
		if strings.Contains(name, "full-") {
			r.ok(os.Truncate(filepath.Join(r.dir, name), 5))
		}
	}
	_, err = r.keys(KeysQuery{Time: r.now()})
	r.fails(err, "damaged")
}

func TestRestoreNamesTheMomentBeforeAPurge(t *testing.T) {
	for _, continuous := range []bool{false, true} {
		r := newRigOn(t, t.TempDir())
		must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
		want, save := r.dump("B"), func() { r.create() }
		if continuous {
			_, save = r.follow()
		}
		save()
		r.ok(must(r.js.Stream(r.ctx, "KV_B")).Purge(r.ctx))
		save()
		r.expect(time.Time{}, "")
		r.noted("was purged")
		_, rest, _ := strings.Cut(r.notes, "--to-time ")
		r.expect(must(time.Parse(time.RFC3339, strings.Fields(rest)[0])), want)
		if strings.Contains(r.notes, "was purged") {
			t.Error(r.notes)
		}
	}
}

func TestKeepPrunesOnlyItsOwnSeries(t *testing.T) {
	r := newRig(t)
	other := newRigOn(t, r.dir)
	chain := func(r *rig, selection ...string) *head {
		r.bucket("B", 1)
		f := &Follower{Store: r.store, Session: r.session, Options: Options{Selection: selection, Notify: quiet}}
		w := f.newWriter()
		defer w.close()
		w.head.Owner = must(w.source.origin(r.ctx)).owner()
		r.ok(must(f.step(r.ctx, w)))
		return w.head
	}
	old := chain(r)
	for range 2 {
		r.create()
		chain(r, "B")
		chain(other)
	}
	if pruned := must(r.store.prune(r.ctx, time.Now().AddDate(1, 0, 0), 0, false, chain(r))); len(pruned) != 1 || pruned[0].ID != old.ID {
		t.Fatalf("pruned %+v", pruned)
	}
}
