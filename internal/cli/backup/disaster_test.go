//go:build unix

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/test/wait"
)

func (r *rig) value(bucket, key string) string {
	r.Helper()
	return string(must(must(r.js.KeyValue(r.ctx, bucket)).Get(r.ctx, key)).Value())
}

func (r *rig) noted(text string) {
	r.Helper()
	if !strings.Contains(r.notes, text) {
		r.Fatalf("the restore did not say %q, but:\n%s", text, r.notes)
	}
}

// run starts a follower, and returns it with the function that stops it.
func (r *rig) run() (*Follower, func()) {
	f := &Follower{Store: r.store, Session: r.session, Interval: 100 * time.Millisecond, FullInterval: time.Hour, Options: Options{Notify: quiet}}
	stop := background(r.ctx, func(ctx context.Context) {
		if err := f.Run(ctx); err != nil {
			r.Error(err)
		}
	})
	r.Cleanup(stop)
	return f, stop
}

func TestOwnersAreKeptApart(t *testing.T) {
	old := newRig(t)
	for _, name := range []string{"B", "users"} {
		must(old.bucket(name, 1).PutString(old.ctx, "k", "old"))
	}
	w, _ := old.follow()

	// The follower reconnects to a cluster that has lost its data, and in which one bucket exists again.
	r := newRigOn(t, old.dir)
	r.ok(r.restore(RestoreOptions{Streams: []string{"KV_B"}}))
	must(must(r.js.KeyValue(r.ctx, "B")).PutString(r.ctx, "k", "new"))
	w.source = source{kvclient.Client{Session: r.session}}
	if _, err := new(Follower).step(r.ctx, w); !errors.Is(err, errOwnerChanged) {
		t.Fatalf("the chain continued: %v", err)
	}
	next, _ := r.follow()
	if next.head.Parent != nil || next.head.Owner == w.head.Owner {
		t.Fatalf("%+v", next.head)
	}
	if pruned := must(r.store.Prune(r.ctx, time.Now().AddDate(1, 0, 0), 0, false)); len(pruned) > 0 {
		t.Fatalf("pruned %v", pruned)
	}

	r.fails(r.restore(RestoreOptions{SkipExisting: true}), "several clusters")
	r.fails(r.restore(RestoreOptions{From: w.head.Owner.Account}), "several clusters")
	r.fails(r.restore(RestoreOptions{From: "other"}), "no backup of")
	r.ok(r.restore(RestoreOptions{Streams: []string{"KV_users"}, As: "only"}))
	r.noted("leaving out those of " + next.head.Owner.String())
	r.ok(r.restore(RestoreOptions{SkipExisting: true, From: w.head.Owner.Cluster}))
	if got := r.value("users", "k") + r.value("B", "k"); got != "oldnew" {
		t.Error(got)
	}
}

// Backups of release 0.3 have no owner. They join the cluster that still has their streams, and no other.
func TestBackupsWithoutOwner(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	w, _ := r.follow()
	w.head.Owner = Owner{}
	r.ok(w.saveHead(r.ctx))
	w.close()

	other := newRigOn(t, r.dir)
	other.bucket("B", 1)
	if stranger, _ := other.follow(); stranger.head.Parent != nil || stranger.head.Adopts != "" {
		t.Fatalf("%+v", stranger.head)
	} else {
		r.ok(r.store.delete(r.ctx, stranger.head))
	}
	if next, _ := r.follow(); next.head.Parent == nil {
		t.Fatal("the upgrade started a new chain")
	}
	r.expect(time.Time{}, r.dump("B"))
	r.create()
	if pruned := must(r.store.Prune(r.ctx, time.Now().AddDate(1, 0, 0), 0, false)); len(pruned) != 2 {
		t.Fatalf("pruned %v", pruned)
	}
}

func TestRestoreNamesWhatItLeavesOut(t *testing.T) {
	r := newRig(t)
	r.bucket("gone", 1)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	_, step := r.follow()
	r.ok(r.js.DeleteKeyValue(r.ctx, "gone"))
	step()
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	b := r.bucket("B", 1)
	for range 3 { // It passes the revision of its backup.
		must(b.PutString(r.ctx, "other", "v"))
	}
	again := RestoreOptions{SkipExisting: true, Bump: DefaultBump}
	r.fails(r.restore(again), "data may be missing")
	r.noted("leaving out KV_gone")
	r.noted("created anew")
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	r.ok(r.restore(again))
	r.ok(r.restore(again))
	r.noted("skipping bucket B, because it exists\n")
}

func TestRestoreChoosesItsOwnAccount(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	var owner Owner
	for _, account := range []string{"", "OTHER"} {
		must(b.PutString(r.ctx, "k", "of "+account))
		h := must(r.store.readHead(r.ctx, r.create().ID))
		owner, h.Owner.Account = h.Owner, cmp.Or(account, h.Owner.Account)
		r.ok(writeRecord(r.ctx, r.store.Target, h.ID+"/"+headName, h))
	}
	r.ok(r.restore(RestoreOptions{From: owner.Cluster, As: "own"}))
	r.ok(r.restore(RestoreOptions{From: "OTHER", As: "other"}))
	r.noted("account OTHER into account " + owner.Account)
	if got := r.value("own", "k") + "," + r.value("other", "k"); got != "of ,of OTHER" {
		t.Error(got)
	}
}

func TestRenamedMirrorHasItsKeys(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	must(r.js.CreateStream(r.ctx, jetstream.StreamConfig{Name: "KV_M", MaxMsgsPerSubject: 1, Mirror: &jetstream.StreamSource{Name: "KV_B",
		SubjectTransforms: []jetstream.SubjectTransformConfig{{Source: "$KV.B.>", Destination: "$KV.M.>"}}}}))
	r.create()
	r.ok(r.restore(RestoreOptions{Streams: []string{"KV_M"}, As: "M2"}))
	wait.True(r, "the mirror has the key under its new name", func() bool {
		_, err := must(r.js.Stream(r.ctx, "KV_M2")).GetLastMsgForSubject(r.ctx, "$KV.M2.k")
		return err == nil
	})
}

func TestRestoreBesideAFollowerLeavesNoGap(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	w, step := r.follow()
	r.ok(r.restore(RestoreOptions{As: "C", Bump: DefaultBump}))
	at := r.now()
	step()
	if w.head.GapCount > 0 {
		t.Error(w.head.Gaps)
	}
	r.ok(r.restore(RestoreOptions{To: at, As: "D"}))
	r.noted("leaving out KV_C")
}

func TestPruneRefusesAMissingTarget(t *testing.T) {
	dir := t.TempDir()
	for path, missing := range map[string]bool{dir: false, filepath.Join(dir, "typo"): true} {
		if _, err := (&Store{Target: directory(path)}).Prune(t.Context(), time.Now(), 0, false); (err != nil) != missing {
			t.Errorf("%s: %v", path, err)
		}
	}
}

// hookedTarget calls a function before each data file, which is in the middle of a checkpoint.
type hookedTarget struct {
	Target
	hook func(name string) error
}

func (h hookedTarget) create(name string) (upload, error) {
	if err := h.hook(name); err != nil {
		return nil, err
	}
	return h.Target.create(name)
}

// A worker stores a result and then acknowledges, all the time. No restore may have the one without the other.
func TestConsumerIsNeverAhead(t *testing.T) {
	for _, retention := range []jetstream.RetentionPolicy{jetstream.LimitsPolicy, jetstream.WorkQueuePolicy} {
		t.Run(retention.String(), func(t *testing.T) {
			r := newRig(t)
			results := r.bucket("B", 1)
			for i := range streamsMax { // They keep the two streams from being read at the same time.
				r.bucket(fmt.Sprint("C", i), 1)
			}
			orders := must(r.js.CreateStream(r.ctx, jetstream.StreamConfig{Name: "ORDERS", Retention: retention, Storage: jetstream.MemoryStorage}))
			worker := must(orders.CreateConsumer(r.ctx, jetstream.ConsumerConfig{Durable: "worker"}))
			var working sync.Mutex
			r.store.Target = hookedTarget{r.store.Target, func(string) error {
				working.Lock()
				defer working.Unlock()
				seq := must(r.js.Publish(r.ctx, "ORDERS", nil)).Sequence
				m := must(worker.Next())
				must(results.PutString(r.ctx, fmt.Sprint(seq), "done"))
				return m.DoubleAck(context.Background())
			}}
			drill := newRigOn(t, r.dir)
			check := func(at time.Time) {
				t.Helper()
				drill.ok(drill.restore(RestoreOptions{To: at}))
				done := must(drill.js.Consumer(r.ctx, "ORDERS", "worker")).CachedInfo().AckFloor.Stream
				if stored := must(drill.js.Stream(r.ctx, "KV_B")).CachedInfo().State.Msgs; done > stored {
					t.Errorf("at %v, %d orders are acknowledged and %d have a result", at, done, stored)
				}
				for _, name := range must(drill.store.List(r.ctx))[0].Streams {
					drill.ok(drill.js.DeleteStream(r.ctx, name))
				}
			}
			r.create()
			check(time.Time{})
			w, step := r.follow()
			check(time.Time{})
			step()
			at := w.head.To
			step()
			check(at)
			check(time.Time{})
		})
	}
}

// Values that are purged while no follower runs are recorded as erased, and the values that they replaced stay replaced.
func TestErasedValuesLeaveNoGap(t *testing.T) {
	for name, purge := range map[string]func(*rig, jetstream.KeyValue){
		"marker": func(r *rig, b jetstream.KeyValue) { r.ok(b.Purge(r.ctx, "a.1")) },
		"stream": func(r *rig, _ jetstream.KeyValue) {
			r.ok(must(r.js.Stream(r.ctx, "KV_B")).Purge(r.ctx, jetstream.WithPurgeSubject("$KV.B.a.*")))
		},
		"compaction": func(r *rig, b jetstream.KeyValue) {
			r.ok(b.Purge(r.ctx, "a.1"))
			r.ok(b.PurgeDeletes(r.ctx, jetstream.DeleteMarkersOlderThan(-1)))
		},
	} {
		for _, retain := range []string{"", "1h"} {
			t.Run(name+retain, func(t *testing.T) {
				r := newRig(t)
				config := jetstream.KeyValueConfig{Bucket: "B"}
				if retain != "" {
					config.Metadata = map[string]string{"cleat.retain": retain}
				}
				b := must(r.js.CreateKeyValue(r.ctx, config))
				must(b.PutString(r.ctx, "a.1", "old"))
				w, _ := r.follow()
				w.close()
				before, saved := r.now(), r.dump("B")
				must(b.PutString(r.ctx, "a.1", "secret"))
				during := r.now()
				purge(r, b)
				if w, _ = r.follow(); w.head.GapCount > 0 {
					t.Fatal(w.head.Gaps)
				}
				r.expect(before, saved)
				r.fails(r.restore(RestoreOptions{To: during, As: "during"}), "data may be missing")
				if got := r.dump("during"); got != "" {
					t.Errorf("restored %s", got)
				}
				r.noted("lacks 1 message")
				r.expect(time.Time{}, r.dump("B"))
				if strings.Contains(r.notes, "lacks") {
					t.Error(r.notes)
				}
			})
		}
	}
}

// restoreDespiteErasures accepts that a restore to a time cannot know whether erased messages existed by then.
func (r *rig) restoreDespiteErasures(o RestoreOptions) {
	r.Helper()
	if err := r.restore(o); !o.To.IsZero() && strings.Contains(r.notes, "a later purge erased") {
		r.fails(err, "data may be missing")
	} else {
		r.ok(err)
	}
}

func TestObjectOverwritesStayIncremental(t *testing.T) {
	r := newRig(t)
	r.bucket("B", 1)
	store := must(r.js.CreateObjectStore(r.ctx, jetstream.ObjectStoreConfig{Bucket: "files", Storage: jetstream.MemoryStorage}))
	doc := must(store.PutString(r.ctx, "doc", "first"))
	must(store.AddLink(r.ctx, "link", doc))
	w, step := r.follow()
	moments := map[time.Time]string{}
	for i := range 3 {
		must(store.PutString(r.ctx, "doc", fmt.Sprint(i)))
		moments[r.now()] = fmt.Sprint(i)
		step()
	}
	w.close()
	for _, content := range []string{"erased", "last"} { // The follower is down.
		must(store.PutString(r.ctx, "doc", content))
	}
	next, _ := r.follow()
	moments[time.Time{}] = "last"
	if full := slices.DeleteFunc(r.files(), func(name string) bool { return !strings.Contains(name, "full") }); len(full) != 2 {
		t.Fatalf("full copies: %v, gaps: %v %v", full, w.head.Gaps, next.head.Gaps)
	}
	for at, want := range moments {
		r.restoreDespiteErasures(RestoreOptions{To: at, Streams: []string{"OBJ_files"}, As: "old"})
		old := must(r.js.ObjectStore(r.ctx, "old"))
		if got := must(old.GetString(r.ctx, "link")); got != want || must(old.GetInfo(r.ctx, "doc")).Bucket != "old" {
			t.Errorf("at %v: got %q, want %q", at, got, want)
		}
		if n := must(r.js.Stream(r.ctx, "OBJ_old")).CachedInfo().State.Msgs; n != 3 {
			t.Errorf("at %v: %d messages", at, n)
		}
		r.ok(r.js.DeleteObjectStore(r.ctx, "old"))
	}
}

// Every kind of removal from a plain stream restores exactly at the next checkpoint, whether or not the follower was
// there to receive the messages.
func TestRandomRemovals(t *testing.T) {
	r, random := newRig(t), rand.New(rand.NewPCG(7, 7))
	s := must(r.js.CreateStream(r.ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s.*"}, AllowRollup: true, Storage: jetstream.MemoryStorage}))
	w, step := r.follow()
	moments := map[time.Time]string{}
	for round := range 20 {
		down := round%3 == 1
		if down {
			w.close()
		}
		for range 10 {
			subject, last := fmt.Sprint("s.", random.IntN(3)), must(s.Info(r.ctx)).State.LastSeq
			switch random.IntN(16) {
			case 0:
				r.ok(s.Purge(r.ctx, jetstream.WithPurgeSubject(subject)))
			case 1:
				r.ok(s.Purge(r.ctx, jetstream.WithPurgeKeep(4)))
			case 2:
				r.ok(s.Purge(r.ctx, jetstream.WithPurgeSequence(last+5)))
			case 3, 4:
				_ = s.DeleteMsg(r.ctx, last-uint64(random.IntN(3))) // It may be gone already.
			case 5:
				must(r.js.PublishMsg(r.ctx, &nats.Msg{Subject: subject, Header: nats.Header{"Nats-Rollup": {"sub"}}}))
			default:
				must(r.js.Publish(r.ctx, subject, fmt.Append(nil, last)))
			}
		}
		moments[must(s.Info(r.ctx)).TimeStamp] = r.dumpStream("S", "")
		if down {
			w, step = r.follow()
		} else {
			step()
		}
		if w.head.GapCount > 0 {
			t.Fatalf("round %d: %v", round, w.head.Gaps)
		}
	}
	for at, want := range moments {
		r.restoreDespiteErasures(RestoreOptions{To: at, As: "COPY"}) // Beside the live stream.
		if got := r.dumpStream("COPY", ""); got != want {
			t.Fatalf("restored to %v:\n%s\nwant:\n%s", at, got, want)
		}
		r.ok(r.js.DeleteStream(r.ctx, "COPY"))
	}
}

func TestIdleAccountWritesLittle(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	must(b.PutString(r.ctx, "k", "v"))
	w, step := r.follow()
	writes := 0
	r.store.Target = hookedTarget{r.store.Target, func(string) error { writes++; return nil }}
	w.saved.idleMax, w.saved.changed = time.Hour, time.Now().Add(-time.Hour)
	for range 5 {
		step()
	}
	idle, want := w.head.To, r.dump("B")
	if writes > 0 {
		t.Errorf("%d writes", writes)
	}
	// A gap that follows does not swallow the idle period.
	must(r.js.UpdateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", History: 5, Storage: jetstream.MemoryStorage}))
	step()
	r.expect(idle, want)
	step()
	step()
	w.close()
	r.expect(w.head.To, want)
}

func TestFollowerNoticesLostFiles(t *testing.T) {
	for name, lose := range map[string]func(dir string) error{
		"everything": func(dir string) error { return os.Rename(dir, dir+"-gone") },
		"truncated":  func(dir string) error { return os.Truncate(must(filepath.Glob(dir + "/*/full-*"))[0], 3) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
			f, stop := r.run()
			wait.True(r, "there is a backup", func() bool { return f.complete.Load() != nil })
			first := must(r.store.List(r.ctx))[0].ID
			r.ok(lose(r.dir))
			wait.True(r, "there is a new chain", func() bool {
				all, _ := r.store.List(r.ctx)
				// If the loss interrupts a write, nothing is left of the first backup.
				all = slices.DeleteFunc(all, func(s Summary) bool { return s.Status != StatusComplete })
				return len(all) == 1 && all[0].ID != first
			})
			stop()
			r.expect(time.Time{}, r.dump("B"))
		})
	}
}

func TestFollowersWorkWithoutTheLock(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: LockBucket, MaxBytes: 1})) // No lock fits.
	first, stopFirst := r.run()
	second, stopSecond := r.run()
	wait.True(r, "one follower has yielded", func() bool {
		return first.complete.Load() != nil && second.complete.Load() != nil && first.election.failing.Load() &&
			second.election.failing.Load() && first.active.Load() != second.active.Load()
	})
	must(b.PutString(r.ctx, "k", "v"))
	written := r.now()
	wait.True(r, "the write is backed up", func() bool {
		return slices.ContainsFunc(must(r.store.List(r.ctx)), func(s Summary) bool { return s.To != nil && s.To.After(written) })
	})
	stopFirst()
	stopSecond()
	r.expect(time.Time{}, r.dump("B"))
}

func TestPruneDespiteObstacles(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	var ids []string
	for range 4 {
		ids = append(ids, r.create().ID)
	}
	stray := []string{ids[0] + "/notes.txt", "20200101T000000.000Z-aaaaaa", "20200101T000000.000Z-bbbbbb/.DS_Store"}
	for _, name := range append([]string{ids[1] + "/" + headName}, stray...) {
		r.ok(os.MkdirAll(filepath.Dir(filepath.Join(r.dir, name)), 0o700))
		r.ok(os.WriteFile(filepath.Join(r.dir, name), []byte("x"), 0o600))
	}
	full := &Store{Target: &failingTarget{r.store.Target, 0}}
	pruned, err := full.Prune(r.ctx, time.Now().Add(time.Hour), 0, false)
	r.fails(err, ids[1])
	if len(pruned) != 2 || pruned[0].ID != ids[0] || pruned[1].ID != ids[2] {
		t.Fatalf("pruned %v", pruned)
	}
	if left := r.files(); len(left) != len(stray)+2*3 {
		t.Errorf("left %v", left)
	}
	r.expect(time.Time{}, r.dump("B"))
}

// A restore must not advise deleting the very bucket that a single-stream backup was taken from.
func TestSingleStreamBackupRecognizesItsBucket(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	r.bucket("empty", 1)
	for _, name := range []string{"B", "empty"} {
		must(kvclient.Client{Session: r.session}.Backup(r.ctx, name, filepath.Join(r.dir, name)))
	}
	again := RestoreOptions{SkipExisting: true, Bump: DefaultBump}
	r.ok(r.restore(again))
	r.noted("skipping bucket B, because it exists\n")
	r.noted("skipping bucket empty, because it exists\n")
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	r.bucket("B", 1)
	r.fails(r.restore(again), "data may be missing")
	r.noted("skipping bucket B, because it exists, but it was created anew")
}

func TestRestoreSingleStreamBackups(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 2)
	for i := range 3 {
		must(b.PutString(r.ctx, "k", fmt.Sprint(i)))
	}
	must(kvclient.Client{Session: r.session}.Backup(r.ctx, "B", filepath.Join(r.dir, "KV_B")))
	old := filepath.Join(r.dir, "KV_OLD") // by nats-server 2.9
	r.ok(os.Mkdir(old, 0o700))
	r.ok(os.WriteFile(filepath.Join(old, archiveNames[0]), must(os.ReadFile("../../jetstream/backup/testdata/nats-2.9.10.tar.s2")), 0o600))
	r.ok(os.WriteFile(filepath.Join(old, headName),
		[]byte(`{"config":{"name":"KV_OLD","subjects":["$KV.OLD.>"],"max_msgs_per_subject":10},"state":{"first_seq":1,"last_seq":6}}`), 0o600))

	r.ok(r.restore(RestoreOptions{SkipExisting: true, Bump: DefaultBump}))
	if next := must(must(r.js.KeyValue(r.ctx, "OLD")).PutString(r.ctx, "new", "")); next != DefaultBump+7 || r.value("OLD", "k.1") != "v1b" {
		t.Errorf("the next revision is %d", next)
	}
	r.store.Target = directory(filepath.Join(r.dir, "KV_B"))
	r.expect(time.Time{}, r.dump("B"))
	r.fails(r.restore(RestoreOptions{To: time.Now()}), "do not apply")
	r.ok(os.Truncate(filepath.Join(r.dir, "KV_B", archiveNames[0]), 40))
	r.fails(r.restore(RestoreOptions{As: "C"}), "restored nothing")
	if report := must((&Store{Target: directory(r.dir)}).Verify(r.ctx)); report.Backups != 1 || len(report.Damage) != 1 {
		t.Errorf("%+v", report)
	}
}
