//go:build unix

package backup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/test/wait"
)

func (r *rig) info(bucket string) *api.StreamInfo {
	return must(source{kvclient.Client{Session: r.session}}.info(r.ctx, "KV_"+bucket))
}

func (r *rig) edit(bucket string, change func(*jetstream.StreamConfig)) {
	cfg := must(r.js.Stream(r.ctx, "KV_"+bucket)).CachedInfo().Config
	change(&cfg)
	must(r.js.UpdateStream(r.ctx, cfg))
}

// fill creates a bucket of ten keys, and returns its size.
func (r *rig) fill(bucket string, valueBytes int) int64 {
	b := r.bucket(bucket, 1)
	for i := range 10 {
		must(b.Put(r.ctx, fmt.Sprint(i), make([]byte, valueBytes)))
	}
	return int64(r.info(bucket).State.Bytes)
}

// ttls lists the TTLs with which a bucket's messages are stored.
func (r *rig) ttls(bucket string) string {
	snap := must(source{kvclient.Client{Session: r.session}}.snapshot(r.ctx, "KV_"+bucket))
	defer snap.Close()
	var all []time.Duration
	r.ok(r.store.decode(snap, new(file), "KV_"+bucket, &visitor{message: func(m *storage.Message) error {
		all = append(all, ownTTL(m, &snap.Config))
		return nil
	}}))
	return fmt.Sprint(all)
}

// timeOf returns the time of a revision of bucket B in the backup.
func (r *rig) timeOf(revision uint64) time.Time {
	q := KeysQuery{Live: must(natskv.Open(r.ctx, r.js, "B")), Filter: ">", Revision: &revision, Notify: quiet}
	return must(r.store.ReadKeys(r.ctx, r.session, q)).AsOf
}

func (r *rig) awaitMessages(bucket string, n uint64) {
	r.Helper()
	wait.True(r, fmt.Sprint(n, " messages in ", bucket), func() bool { return r.info(bucket).State.Msgs == n })
}

func TestRestoreOfAFullBucket(t *testing.T) {
	for _, discard := range []jetstream.DiscardPolicy{jetstream.DiscardNew, jetstream.DiscardOld} {
		t.Run(discard.String(), func(t *testing.T) {
			r := newRig(t)
			limit := r.fill("B", 10)
			r.edit("B", func(c *jetstream.StreamConfig) { c.MaxBytes, c.Discard = limit, discard })
			r.create()
			r.ok(r.restore(RestoreOptions{As: "longer"}))
			raised := discard == jetstream.DiscardOld
			if raised {
				limit += 10 * int64(len("longer")-len("B"))
			}
			if got := r.info("longer").Config.MaxBytes; r.dump("longer") != r.dump("B") || got != limit || strings.Contains(r.notes, "stays raised") != raised {
				t.Errorf("the limit is %d, want %d; notes %q; messages:\n%s", got, limit, r.notes, r.dump("longer"))
			}
		})
	}
}

func TestSingleBackupAboveItsLimits(t *testing.T) {
	r := newRig(t)
	r.fill("B", 200)
	r.edit("B", func(c *jetstream.StreamConfig) { c.MaxBytes, c.MaxMsgs = 100, 2 })
	want, client, dir := r.dump("B"), kvclient.Client{Session: r.session}, filepath.Join(r.dir, "B")
	must(client.Backup(r.ctx, "B", dir))
	r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
	must(client.Restore(r.ctx, dir, kvclient.RestoreOptions{}))
	if c := r.info("B").Config; r.dump("B") != want || c.MaxBytes != 100 || c.MaxMsgs != 2 {
		t.Errorf("restored %+v with\n%s", c, r.dump("B"))
	}
}

func TestRestoreKeepsToTheQuotaAndContinues(t *testing.T) {
	r := newRig(t)
	for name, size := range map[string]int{"A": 20_000, "B": 6000, "C": 6000, "D": 10} {
		r.fill(name, size)
		r.edit(name, func(c *jetstream.StreamConfig) { c.MaxBytes = 1000 })
	}
	r.create()
	small := newRigOn(t, r.dir, embedded.WithConfig("accounts { A { jetstream { max_mem: 100000 }, users [{user: a, password: a}] } }\nno_auth_user: a"))
	err := small.restore(RestoreOptions{})
	small.fails(err, "cannot restore bucket A")
	small.fails(err, "must reserve 200370")
	small.fails(err, "also not restored: bucket C") // B has its old limit again, but its bytes still count.
	for _, name := range []string{"B", "D"} {
		if small.dump(name) != r.dump(name) || small.info(name).Config.MaxBytes != 1000 {
			t.Errorf("%s differs: %+v", name, small.info(name))
		}
	}
}

func TestRestoreKeepsDeadlinesAcrossEdits(t *testing.T) {
	r := newRig(t)
	origin := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "O", LimitMarkerTTL: time.Second}))
	b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", Sources: []*jetstream.StreamSource{{Name: "O"}}}))
	must(origin.Create(r.ctx, "copied", nil, jetstream.KeyTTL(time.Hour)))
	r.awaitMessages("B", 1)
	r.edit("B", func(c *jetstream.StreamConfig) {
		c.Sources, c.AllowMsgTTL, c.SubjectDeleteMarkerTTL = nil, true, 5*time.Hour
	})
	must(b.Create(r.ctx, "short", nil, jetstream.KeyTTL(time.Hour)))
	r.edit("B", func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 5 })
	_, step := r.follow()
	must(b.Create(r.ctx, "with-history", nil, jetstream.KeyTTL(time.Hour)))
	step()
	r.ok(r.restore(RestoreOptions{Streams: []string{"KV_B"}, As: "C"}))
	if got, want := r.ttls("C"), "[0s 1h0m0s 1h0m0s]"; got != want || r.ttls("B") != want {
		t.Errorf("the restore has %s and the bucket %s, want %s", got, r.ttls("B"), want)
	}
}

func TestFollowerAsksForDeadlinesAfterAnUpgrade(t *testing.T) {
	r := newRig(t)
	b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", LimitMarkerTTL: time.Second}))
	w, step := r.follow()
	track := w.tracks["KV_B"]
	track.stopTail()
	track.model.policy.KeyEndFrom = 0 // As a cluster of 0.9 reports it.
	track.tail = must(w.startTail(r.ctx, track))
	must(b.Create(r.ctx, "k", nil, jetstream.KeyTTL(time.Hour)))
	step()
	if w.tracks["KV_B"] != track || track.tail.timed == nil {
		t.Error("the follower must continue with exact deadlines, and without a new full copy")
	}
	r.expect(time.Time{}, r.dump("B"))
}

// The key is live at the restore point, and ends in the restored bucket.
func TestRestoredKeyEndsWithItsNewestRevision(t *testing.T) {
	r := newRig(t)
	b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", History: 5, Metadata: map[string]string{"cleat.retain": "1h"}}))
	r.edit("B", func(c *jetstream.StreamConfig) { c.AllowMsgTTL = true })
	w, step := r.follow()
	must(b.PutString(r.ctx, "k", "replaced"))
	must(r.js.Publish(r.ctx, "$KV.B.k", []byte("current"), jetstream.WithMsgTTL(time.Second)))
	r.awaitMessages("B", 0)
	step()
	written := r.timeOf(2)
	r.expect(written, "")
	r.expectKeys(KeysQuery{Time: written.Add(time.Second - 1)}, map[string]string{"k": "current"})
	r.expectKeys(KeysQuery{Time: written.Add(time.Second)}, nil)
	if w.head.GapCount > 0 {
		t.Errorf("gaps: %v", w.head.Gaps)
	}
}

func TestWrongModelIsReportedAndRepaired(t *testing.T) {
	r := newRig(t)
	r.fill("B", 1)
	r.edit("B", func(c *jetstream.StreamConfig) { c.AllowMsgTTL = true })
	w, step := r.follow()
	step()
	agreed := w.head.To
	w.tracks["KV_B"].model.remove(0)
	step()
	suspect := w.head.To
	step()
	if gaps := w.head.Gaps; len(gaps) != 1 || !gaps[0].From.Equal(agreed) || !strings.Contains(gaps[0].Reason, "lacks 1 message") {
		t.Fatalf("gaps: %v", gaps)
	}
	r.fails(r.restore(RestoreOptions{To: suspect, As: "C"}), "in a gap")
	r.expect(agreed, r.dump("B"))
	r.expect(time.Time{}, r.dump("B"))
}

func TestRemovalThatTheModelLacksIsRecorded(t *testing.T) {
	r := newRig(t)
	r.fill("B", 1)
	w, step := r.follow()
	w.tracks["KV_B"].model.remove(0)
	r.ok(must(r.js.Stream(r.ctx, "KV_B")).Purge(r.ctx, jetstream.WithPurgeSubject("$KV.B.0")))
	must(r.js.Publish(r.ctx, "$KV.B.later", nil))
	step()
	r.expect(time.Time{}, r.dump("B"))
}

func TestEditThatIsTakenBackLeavesAGap(t *testing.T) {
	r := newRig(t)
	r.fill("B", 1)
	_, step := r.follow()
	r.edit("B", func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 5 })
	must(r.js.Publish(r.ctx, "$KV.B.0", nil))
	between := r.now()
	r.edit("B", func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 1 })
	step()
	r.fails(r.restore(RestoreOptions{To: between, As: "C"}), "in a gap")
	r.expect(time.Time{}, r.dump("B"))
}

func TestDeletingAMissingObjectSucceeds(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("location") {
			fmt.Fprint(w, "<LocationConstraint/>")
			return
		}
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", filepath.Base(r.URL.Path))
	}))
	defer server.Close()
	target := must(OpenTarget("s3://bucket", TargetOptions{Endpoint: server.URL, Unsigned: true}))
	for code, fails := range map[string]bool{"NoSuchKey": false, "NoSuchBucket": true} {
		if err := target.remove(t.Context(), code); (err != nil) != fails {
			t.Errorf("%s: %v", code, err)
		}
	}
}

// The origin's markers would have come and gone one by one. A restore writes all of them at once.
func TestMarkersOfARestoreEvictNothing(t *testing.T) {
	r := newRig(t)
	r.fill("B", 1)
	r.edit("B", func(c *jetstream.StreamConfig) {
		c.MaxBytes, c.Discard, c.AllowMsgTTL, c.SubjectDeleteMarkerTTL = 460, jetstream.DiscardOld, true, time.Hour
		c.Metadata["cleat.retain"] = "1h"
	})
	_, step := r.follow()
	ack := must(r.js.Publish(r.ctx, "$KV.B.t", nil, jetstream.WithMsgTTL(time.Second)))
	wait.True(t, "the marker", func() bool { return r.info("B").State.LastSeq > ack.Sequence })
	step()
	r.ok(r.restore(RestoreOptions{To: r.timeOf(ack.Sequence), As: "C"}))
	if state := r.info("C").State; state.FirstSeq != 1 || !strings.Contains(r.notes, "stays raised") {
		t.Errorf("%+v, notes %q", state, r.notes)
	}
}

// A key's marker follows its deadline, by a whole outage if the servers are down. Sources need it to delete the key.
func TestRestoreWritesOverdueMarkers(t *testing.T) {
	t.Parallel()
	for _, history := range []uint8{1, 5} {
		r := newRigOn(t, t.TempDir())
		b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", History: history, LimitMarkerTTL: time.Second,
			Metadata: map[string]string{api.MetadataRetain: "1h"}}))
		_, step := r.follow()
		must(b.PutString(r.ctx, "k", "replaced"))
		ack := must(r.js.Publish(r.ctx, "$KV.B.k", []byte("last"), jetstream.WithMsgTTL(time.Second)))
		wait.True(t, "the key and its marker to expire", func() bool { return r.info("B").State.Msgs == 0 })
		step()
		for name, to := range map[string]time.Time{"overdue": r.timeOf(ack.Sequence).Add(time.Second), "written": {}} {
			r.ok(r.restore(RestoreOptions{To: to, As: name}))
			_, err := must(r.js.KeyValue(r.ctx, name)).Get(r.ctx, "k")
			if last := r.info(name).State.LastSeq; !errors.Is(err, jetstream.ErrKeyNotFound) || last != ack.Sequence+1 {
				t.Errorf("history %d, marker %s: revision %d and %v, want one marker after revision %d", history, name, last, err, ack.Sequence)
			}
		}
	}
}

// rollBack returns bucket B to a revision of the backup.
func (r *rig) rollBack(revision uint64) error {
	past := kvclient.Past{Client: kvclient.Client{Session: r.session}, Bucket: "B", At: new(kvclient.Moment)}
	plan := must(past.PlanRollbackFrom(r.ctx, ">", func(ctx context.Context, live *natskv.Bucket, filter string) (*kvclient.Saved, error) {
		return &must(r.store.ReadKeys(ctx, r.session, KeysQuery{Live: live, Filter: filter, Revision: &revision, Notify: quiet})).Saved, nil
	}))
	_, err := past.Roll(r.ctx, plan)
	return err
}

func TestRollbackNamesTheKeysThatItEvicts(t *testing.T) {
	r := newRig(t)
	r.fill("B", 1)
	r.edit("B", func(c *jetstream.StreamConfig) {
		c.MaxMsgsPerSubject, c.MaxMsgs, c.Discard = 5, 11, jetstream.DiscardOld
	})
	r.create()
	must(r.js.Publish(r.ctx, "$KV.B.9", []byte("wrong")))
	r.fails(r.rollBack(10), "has evicted 1 key: 0")
	r.edit("B", func(c *jetstream.StreamConfig) { c.MaxMsgs = 20 })
	r.ok(r.rollBack(10))
}

func TestRollbackInheritsNoTTL(t *testing.T) {
	r := newRig(t)
	b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", TTL: 9 * time.Hour, LimitMarkerTTL: time.Second,
		Metadata: map[string]string{api.MetadataKeepTTL: "true"}}))
	must(b.PutString(r.ctx, "k", "good"))
	r.create()
	must(r.js.Publish(r.ctx, "$KV.B.k", []byte("wrong"), jetstream.WithMsgTTL(time.Hour)))
	r.ok(r.rollBack(1))
	if got := r.ttls("B"); got != "[9h0m0s]" {
		t.Errorf("the key has the TTL %s", got)
	}
}

// The newest value comes and goes while no follower runs, so the backup knows only that it existed.
func TestMissedValueDoesNotReviveItsPredecessor(t *testing.T) {
	r := newRig(t)
	b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", History: 5}))
	r.edit("B", func(c *jetstream.StreamConfig) { c.AllowMsgTTL = true })
	must(b.PutString(r.ctx, "k", "replaced"))
	w, _ := r.follow()
	w.close()
	must(r.js.Publish(r.ctx, "$KV.B.k", []byte("current"), jetstream.WithMsgTTL(time.Second)))
	r.awaitMessages("B", 0)
	r.follow()
	r.fails(r.restore(RestoreOptions{To: r.timeOf(2), As: "C"}), "data may be missing")
	if r.dump("C") != "" || !strings.Contains(r.notes, "lacks 1 message") {
		t.Errorf("notes: %q", r.notes)
	}
}
