//go:build unix

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cleatkv/cleat/embedded"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// rig is a server and a target. Tests write checkpoints one by one, so they do not depend on timing.
type rig struct {
	testing.TB
	ctx     context.Context
	session *cli.Session
	js      jetstream.JetStream
	dir     string
	store   *Store
	copies  int
	notes   string // of the last restore
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newRig(t *testing.T) *rig {
	t.Parallel()
	return newRigOn(t, t.TempDir())
}

// newRigOn starts a server that uses the given target.
func newRigOn(t testing.TB, dir string, options ...embedded.Option) *rig {
	server := must(embedded.Start(options...))
	nc := must(nats.Connect(server.URL()))
	r := &rig{TB: t, ctx: t.Context(), js: must(jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))), dir: dir}
	r.session, r.store = &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: r.js, Timeout: time.Minute}, &Store{Target: directory(r.dir)}
	t.Cleanup(func() {
		nc.Close()
		r.ok(server.Close())
	})
	return r
}

func (r *rig) ok(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) fails(err error, text string) {
	r.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		r.Fatalf("got error %v, want %q", err, text)
	}
}

func quiet(string) {}

func (r *rig) bucket(name string, history uint8) jetstream.KeyValue {
	return must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: name, History: history, Storage: jetstream.MemoryStorage}))
}

func (r *rig) create(selection ...string) *Summary {
	return must(r.store.Create(r.ctx, r.session, Options{Selection: selection, Notify: quiet}))
}

// follow starts or continues a chain, and returns its writer and a function that writes a checkpoint.
func (r *rig) follow() (*writer, func()) {
	f := &Follower{Store: r.store, Session: r.session, Options: Options{Notify: quiet}}
	w := must(f.takeOver(r.ctx))
	r.Cleanup(w.close)
	step := func() {
		r.Helper()
		r.ok(errors.Join(f.step(r.ctx, w)))
	}
	step()
	return w, step
}

func (r *rig) restore(o RestoreOptions) error {
	r.notes = ""
	o.Notify = func(text string) { r.notes += text + "\n" }
	_, err := r.store.Restore(r.ctx, r.session, o)
	return err
}

// dump describes every stored message of a bucket.
func (r *rig) dump(bucket string) string { return r.dumpStream("KV_"+bucket, "$KV."+bucket) }

func (r *rig) dumpStream(name, prefix string) string {
	snap := must(source{kvclient.Client{Session: r.session}}.snapshot(r.ctx, name))
	defer snap.Close()
	var b strings.Builder
	r.ok(r.store.decode(snap, new(file), name, &visitor{message: func(m *storage.Message) error {
		fmt.Fprintln(&b, m.Seq, m.Time, strings.TrimPrefix(m.Subject, prefix), string(header.Get(m.Header, header.Operation)), string(m.Data))
		return nil
	}}))
	return b.String()
}

// expect restores bucket B under a new name and compares it with a dump.
func (r *rig) expect(at time.Time, want string) {
	r.Helper()
	r.copies++
	name := fmt.Sprint("copy", r.copies)
	r.ok(r.restore(RestoreOptions{To: at, Streams: []string{"KV_B"}, As: name, Bump: DefaultBump}))
	if got := r.dump(name); got != want {
		r.Fatalf("restored to %v:\n%s\nwant:\n%s", at, got, want)
	}
	r.ok(r.js.DeleteKeyValue(r.ctx, name))
}

func (r *rig) lastTime() time.Time {
	return must(r.js.Stream(r.ctx, "KV_B")).CachedInfo().State.LastTime
}

// now returns the server's time, which no later change has.
func (r *rig) now() time.Time {
	return must(r.js.Stream(r.ctx, "KV_B")).CachedInfo().TimeStamp
}

func (r *rig) files() (names []string) {
	r.ok(filepath.WalkDir(r.dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			names = append(names, strings.TrimPrefix(path, r.dir+"/"))
		}
		return err
	}))
	return names
}

func TestRestoreKeepsRevisionsAndConsumers(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 2)
	jobs := must(r.js.CreateStream(r.ctx, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}))
	worker := must(jobs.CreateConsumer(r.ctx, jetstream.ConsumerConfig{Durable: "worker"}))
	must(r.js.CreateStream(r.ctx, jetstream.StreamConfig{Name: "M", Mirror: &jetstream.StreamSource{Name: "KV_B"}}))
	for i := range 3 {
		must(b.PutString(r.ctx, "k", fmt.Sprint(i)))
		must(r.js.Publish(r.ctx, "JOBS", fmt.Append(nil, i)))
	}
	r.ok(must(worker.Next()).DoubleAck(r.ctx))
	want := r.dump("B")
	sum, err := r.store.Create(r.ctx, r.session, Options{Selection: []string{"B", "absent"}, Notify: quiet})
	r.fails(err, `"absent"`)
	if len(sum.Streams) != 1 {
		t.Errorf("a wrong name stopped the backup of the others: %+v", sum)
	}
	r.create()
	r.create("B") // A later backup of one bucket does not hide the other streams.

	r.ok(r.js.DeleteStream(r.ctx, "JOBS"))
	r.ok(r.js.DeleteStream(r.ctx, "M"))
	r.fails(r.restore(RestoreOptions{}), "bucket B already exists")
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	r.fails(r.restore(RestoreOptions{Bump: 1<<53 - 4}), "2^53")
	lost := api.ClockRevision(time.Now()) // B is a memory bucket, which may have been lost after its backup.
	r.ok(r.restore(RestoreOptions{Bump: DefaultBump}))
	if got := r.dump("B"); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if revision := must(b.PutString(r.ctx, "k", "new")); revision <= lost || revision > api.ClockRevision(time.Now()) {
		t.Errorf("the next revision is %d", revision)
	}
	if m := must(must(r.js.Consumer(r.ctx, "JOBS", "worker")).Next()); string(m.Data()) != "1" {
		t.Errorf("the consumer resumes with %q", m.Data())
	}
	must(r.js.Stream(r.ctx, "M"))
}

// Every moment of a random history is restored exactly, across checkpoints and a takeover.
func TestRestoreToEveryMoment(t *testing.T) {
	for seed, history := range []uint8{1, 3} {
		t.Run(fmt.Sprint("history", history), func(t *testing.T) {
			r, random := newRig(t), rand.New(rand.NewPCG(uint64(seed), 1))
			w, step := r.follow()
			b := r.bucket("B", history)
			step()
			moments := map[time.Time]string{}
			for i := range 150 {
				key := fmt.Sprint("k", random.IntN(5))
				switch n := random.IntN(10); {
				case n == 0:
					r.ok(b.Delete(r.ctx, key))
				case n == 1 && i/50 != 1: // A new consumer would not receive the purged values.
					r.ok(b.Purge(r.ctx, key))
				case n == 2 && i/50 != 1:
					step()                                // Likewise.
					s := must(r.js.Stream(r.ctx, "KV_B")) // Without a sequence, the purge of a recently deleted key is refused.
					r.ok(s.Purge(r.ctx, jetstream.WithPurgeSubject("$KV.B."+key), jetstream.WithPurgeSequence(s.CachedInfo().State.LastSeq+1)))
				default:
					must(b.PutString(r.ctx, key, fmt.Sprint(i)))
				}
				if i%7 == 0 {
					moments[r.now()] = r.dump("B")
				}
				switch {
				case i == 49:
					step()
					w.close()
				case i == 99:
					w, step = r.follow()
				case i%20 == 0 && i/50 != 1:
					step()
				}
			}
			step()
			if w.head.Parent == nil || slices.ContainsFunc(r.files(), func(name string) bool { return strings.Contains(name, "full") }) {
				t.Fatalf("the follower took a full copy: %v %v", w.head.Gaps, r.files())
			}
			for at, want := range moments {
				r.expect(at, want)
			}
			r.expect(time.Time{}, r.dump("B"))
			r.fails(r.restore(RestoreOptions{To: w.head.To.Add(1)}), "after the end")
			r.fails(r.restore(RestoreOptions{To: w.head.From.Add(-1)}), "before the oldest")
		})
	}
}

// Older tools enable transactions for a rollback. That costs no full copy, and a restore has the settings of its time.
func TestHarmlessEditsLeaveNoGap(t *testing.T) {
	r := newRig(t)
	b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{"cleat.retain": "1h"}}))
	must(b.PutString(r.ctx, "k", "good"))
	w, step := r.follow()
	must(b.PutString(r.ctx, "k", "bad"))
	before := r.lastTime()
	past := kvclient.Past{Client: kvclient.Client{Session: r.session}, Bucket: "B", At: new(kvclient.Moment)}
	r.ok(past.At.Set("1"))
	cfg := must(r.js.Stream(r.ctx, "KV_B")).CachedInfo().Config
	cfg.AllowAtomicPublish = true
	must(r.js.UpdateStream(r.ctx, cfg))
	must(past.Roll(r.ctx, must(past.PlanRollback(r.ctx, ">"))))
	step()
	w.close()
	next, _ := r.follow()
	if gaps := w.head.GapCount + next.head.GapCount; gaps > 0 || next.head.Parent == nil {
		t.Fatalf("gaps: %v %v", w.head.Gaps, next.head.Gaps)
	}
	r.expect(time.Time{}, r.dump("B"))
	for name, at := range map[string]time.Time{"before": before, "after": {}} {
		r.ok(r.restore(RestoreOptions{To: at, Streams: []string{"KV_B"}, As: name}))
		if got := must(r.js.Stream(r.ctx, "KV_"+name)).CachedInfo().Config.AllowAtomicPublish; got != at.IsZero() {
			t.Errorf("%s the rollback, transactions are enabled: %v", name, got)
		}
	}
}

// Changes that increments cannot express lead to a full copy and a gap that restore refuses.
func TestGaps(t *testing.T) {
	for name, change := range map[string]func(*rig, jetstream.KeyValue){
		"configuration changed": func(r *rig, _ jetstream.KeyValue) {
			must(r.js.UpdateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", History: 5, Storage: jetstream.MemoryStorage}))
		},
		"created again": func(r *rig, _ jetstream.KeyValue) {
			r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
			r.bucket("B", 1)
		},
		"no longer knows which": func(r *rig, b jetstream.KeyValue) { // More removals than the server remembers.
			s := must(r.js.Stream(r.ctx, "KV_B"))
			r.ok(s.Purge(r.ctx, jetstream.WithPurgeSubject("$KV.B.b")))
			for range 4200 {
				must(r.js.PublishAsync("$KV.B.x.k", nil, jetstream.WithStallWait(time.Minute)))
				r.ok(r.session.Conn.Publish("$JS.API.STREAM.PURGE.KV_B", []byte(`{"filter":"$KV.B.x.*"}`)))
			}
			<-r.js.PublishAsyncComplete()
			r.ok(s.Purge(r.ctx, jetstream.WithPurgeSubject("$KV.B.x.k")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			b := r.bucket("B", 1)
			for _, key := range []string{"a", "b", "c"} {
				must(b.PutString(r.ctx, key, "1"))
			}
			w, _ := r.follow()
			w.close()
			before := r.dump("B")
			change(r, b)
			w, step := r.follow()
			after := r.dump("B")
			must(b.PutString(r.ctx, "d", "2"))
			step()
			gaps := must(r.store.List(r.ctx))[1].Gaps
			if len(gaps) != 1 || !strings.Contains(gaps[0].Reason, name) || w.head.GapCount != 1 {
				t.Fatalf("gaps: %v", gaps)
			}
			r.fails(r.restore(RestoreOptions{To: gaps[0].From.Add(1)}), "in a gap")
			r.expect(gaps[0].From, before)
			r.expect(gaps[0].To, after)
			r.expect(time.Time{}, r.dump("B"))
		})
	}
}

func TestDamageIsNamedAndRefused(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	must(b.PutString(r.ctx, "a", "1"))
	r.create() // Restore must not fall back to this backup.
	older, root := r.files(), ""
	for range 2 {
		w, step := r.follow()
		root = cmp.Or(root, w.head.ID)
		must(b.PutString(r.ctx, "a", "2"))
		step()
		w.close()
	}
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	for _, name := range slices.DeleteFunc(r.files(), func(name string) bool { return slices.Contains(older, name) }) {
		path := filepath.Join(r.dir, name)
		intact := must(os.ReadFile(path))
		altered := slices.Clone(intact)
		altered[len(altered)/2] ^= 1
		for _, content := range [][]byte{nil, intact[:len(intact)-1], altered, append(slices.Clone(intact), ' ')} {
			r.ok(os.Remove(path))
			if content != nil {
				r.ok(os.WriteFile(path, content, 0o600))
			}
			if d := must(r.store.Verify(r.ctx)).Damage; len(d) != 1 || d[0].File != name {
				t.Fatalf("%s is damaged, but verify reports %v", name, d)
			}
			r.fails(r.restore(RestoreOptions{}), name)
			pruned, err := r.store.Prune(r.ctx, time.Now(), 0, true)
			r.fails(err, name)
			if len(pruned) > 0 && strings.HasPrefix(name, root) { // Then only the older backup is intact.
				t.Fatalf("%s is damaged, but prune deleted %v", name, pruned)
			}
			r.ok(os.WriteFile(path, intact, 0o600))
		}
	}
	r.ok(r.restore(RestoreOptions{}))
}

// failingTarget refuses new files after a number of them.
type failingTarget struct {
	Target
	left int
}

func (f *failingTarget) create(name string) (upload, error) {
	f.left--
	if f.left < 0 {
		return nil, errors.New("disk full")
	}
	return f.Target.create(name)
}

func TestInterruptedBackupIsNeverComplete(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "a", "1"))
	for files := range 4 {
		s := &Store{Target: &failingTarget{r.store.Target, files}}
		_, err := s.Create(r.ctx, r.session, Options{Notify: quiet})
		r.fails(err, "disk full")
	}
	if left := must(os.ReadDir(r.dir)); len(left) > 0 {
		t.Errorf("the failed backups left %v", r.files())
	}
	_, err := r.store.Verify(r.ctx)
	r.fails(err, "no complete backup")
	r.fails(r.restore(RestoreOptions{As: "C"}), "no complete backup")
}

// A stream that a checkpoint cannot reach is not presented as current.
func TestUnreachableStream(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	w, step := r.follow()
	complete := w.head.Complete
	must(b.PutString(r.ctx, "a", "1"))
	at := r.lastTime()
	v := must(w.source.survey(r.ctx, nil))
	v.streams["KV_B"] = nil
	if failures := must(w.checkpoint(r.ctx, v)); len(failures) != 1 || !w.head.Complete.Equal(complete) || w.head.summary().Status != StatusPartial {
		t.Fatalf("%v, %+v", failures, w.head)
	}
	r.fails(r.restore(RestoreOptions{To: at}), "in a gap")
	step()
	r.expect(at, r.dump("B"))
}

func TestEmptyClusterDoesNotReplaceTheBackup(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "a", "1"))
	want := r.dump("B")
	w, _ := r.follow()
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	r.fails(errors.Join((&Follower{}).step(r.ctx, w)), "the server reports no streams")
	r.ok(r.restore(RestoreOptions{}))
	if got := r.dump("B"); got != want {
		t.Errorf("got %q", got)
	}
}

func TestPruneKeepsChains(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	old := r.create()
	for range 3 {
		must(b.PutString(r.ctx, "a", "1"))
		w, _ := r.follow()
		w.close()
	}
	nextYear := time.Now().AddDate(1, 0, 0)
	if pruned := must(r.store.Prune(r.ctx, time.Now(), time.Hour, false)); len(pruned) != 0 {
		t.Fatalf("pruned %v", pruned)
	}
	for _, dryRun := range []bool{true, false} {
		if pruned := must(r.store.Prune(r.ctx, nextYear, time.Hour, dryRun)); len(pruned) != 1 || pruned[0].ID != old.ID {
			t.Fatalf("pruned %v", pruned)
		}
	}
	r.expect(time.Time{}, r.dump("B"))
	r.create()
	must(r.store.Prune(r.ctx, nextYear, time.Hour, false))
	if left := must(os.ReadDir(r.dir)); len(left) != 1 {
		t.Fatalf("left %v", left)
	}
	r.expect(time.Time{}, r.dump("B"))
}

func TestEncryption(t *testing.T) {
	r := newRig(t)
	key := must(age.GenerateX25519Identity())
	r.ok(r.store.AddRecipient(key.Recipient().String()))
	b := r.bucket("B", 5)
	for range 2 {
		must(b.PutString(r.ctx, "hidden-key", "hidden-value"))
		w, step := r.follow()
		must(b.PutString(r.ctx, "hidden-key", "hidden-change"))
		step()
		w.close()
	}
	for _, name := range r.files() {
		if strings.Contains(string(must(os.ReadFile(filepath.Join(r.dir, name)))), "hidden") {
			t.Errorf("%s contains plain text", name)
		}
	}
	if report := must(r.store.Verify(r.ctx)); report.Undecrypted != 4 || report.Gaps != 1 || len(report.Damage) != 0 {
		t.Errorf("%+v", report)
	}
	r.fails(r.restore(RestoreOptions{As: "C"}), "is encrypted")
	r.store.identities = []age.Identity{must(age.GenerateX25519Identity())}
	r.fails(r.restore(RestoreOptions{As: "C"}), "cannot decrypt")
	r.store.identities = []age.Identity{key}
	if w, _ := r.follow(); w.head.Parent == nil {
		t.Error("a follower with the identity started a new chain")
	}
	r.expect(time.Time{}, r.dump("B"))
}

func TestRunRotatesAndEndsWithACheckpoint(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	rotated := make(chan struct{}, 1)
	f := &Follower{Store: r.store, Session: r.session, Interval: 100 * time.Millisecond, FullInterval: 100 * time.Millisecond}
	f.Notify = func(text string) {
		if strings.Contains(text, "after a new full copy") {
			loop.Wake(rotated)
		}
	}
	scrape := func() string {
		w := httptest.NewRecorder()
		f.ServeHTTP(w, nil)
		return w.Body.String()
	}
	never := fmt.Sprintf("cleat_backup_age_seconds{target=%q} +Inf", r.dir)
	if !strings.Contains(scrape(), never) {
		t.Error(scrape())
	}
	ctx, stop := context.WithCancel(r.ctx)
	defer stop()
	done := make(chan error)
	go func() { done <- f.Run(ctx) }()
	select {
	case <-rotated:
	case err := <-done:
		t.Fatal(err)
	}
	must(b.PutString(r.ctx, "a", "1"))
	stop()
	r.ok(<-done)
	if got := scrape(); strings.Contains(got, "} +Inf") || !strings.Contains(got, `cleat_backup_age_seconds{account="$G",target=`) {
		t.Error(scrape())
	}
	r.expect(time.Time{}, r.dump("B"))
}
