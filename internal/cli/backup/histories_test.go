//go:build unix

package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/test/wait"
)

func (r *rig) valueOf(b jetstream.KeyValue, key string) string {
	if e, err := b.Get(r.ctx, key); err == nil {
		return string(e.Value())
	}
	return ""
}

// asReleased removes from the target what releases up to 0.4 did not record.
func (r *rig) asReleased() {
	for _, h := range must(r.store.catalog(r.ctx)).heads {
		h.Histories = nil
		r.ok(writeRecord(r.ctx, r.store.Target, h.ID+"/"+headName, h))
		manifests, _ := r.store.readManifests(r.ctx, h.ID, h.Manifests)
		for _, m := range manifests {
			for _, u := range m.Streams {
				for _, f := range u.files() {
					f.Sources = nil
				}
				if u.Base != nil {
					u.Base.History = nil
				}
			}
			r.ok(writeRecord(r.ctx, r.store.Target, manifestName(h.ID, m.Index), m))
		}
	}
}

func TestEarlierHistories(t *testing.T) {
	for _, kind := range []string{"follower", "restarted follower", "full", "released follower", "released full"} {
		t.Run(kind, func(t *testing.T) {
			r := newRig(t)
			must(r.bucket("B", 1).PutString(r.ctx, "k", "precious"))
			want, save := r.dump("B"), func() { r.create() }
			switch kind {
			case "follower", "released follower":
				_, save = r.follow()
			case "restarted follower":
				save = func() { r.follow() }
			}
			save()
			r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
			r.bucket("B", 1)
			save()
			save()
			if strings.HasPrefix(kind, "released") {
				r.asReleased()
			}
			var listed []EarlierHistory
			for _, s := range must(r.store.List(r.ctx)) {
				listed = append(listed, s.Earlier...)
			}
			r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
			r.ok(r.restore(RestoreOptions{Bump: DefaultBump}))
			if len(listed) != 1 || listed[0].Messages != 1 || !strings.Contains(r.notes, "warning: "+listed[0].String()) {
				t.Fatalf("listed %v; the restore said %q", listed, r.notes)
			}
			words := strings.Fields(listed[0].Command)
			o := RestoreOptions{Streams: []string{"KV_B"}, Backup: listed[0].Backup, ReplaceEmpty: slices.Contains(words, "--replace-empty")}
			if i := slices.Index(words, "--to-time"); i >= 0 {
				o.To = must(time.Parse(time.RFC3339Nano, words[i+1]))
			}
			r.ok(r.restore(o))
			if r.dump("B") != want || r.notes != "" {
				t.Fatalf("%s restored %q, and said %q", listed[0].Command, r.dump("B"), r.notes)
			}
		})
	}
}

// Either the put or the restore wins, and an acknowledged put is never lost.
func TestReplaceEmptyRacesWithPuts(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "saved", "v"))
	r.create()
	replace := RestoreOptions{ReplaceEmpty: true, Bump: DefaultBump}
	r.ok(must(r.js.Stream(r.ctx, "KV_B")).Purge(r.ctx))
	r.fails(r.restore(replace), "has been written to")
	for round := range 20 {
		r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
		b, put := r.bucket("B", 1), make(chan error, 1)
		sub := must(r.session.Conn.SubscribeSync("$JS.API.STREAM.INFO.KV_B")) // The restore's own check precedes the put.
		go func() {
			_, err := sub.NextMsg(time.Minute)
			time.Sleep(time.Duration(round) * 200 * time.Microsecond)
			_, failed := r.js.Publish(r.ctx, "$KV.B.racing", []byte("v"), jetstream.WithRetryAttempts(0))
			put <- errors.Join(err, failed)
		}()
		restored, written := r.restore(replace), <-put
		r.ok(sub.Unsubscribe())
		if (r.valueOf(b, "saved") == "v") != (restored == nil) || written == nil && r.valueOf(b, "racing") != "v" ||
			restored != nil && (written != nil || cli.ExitCode(restored) != cli.ExitConflict) {
			t.Fatalf("restore: %v; put: %v; contents:\n%s", restored, written, r.dump("B"))
		}
	}
}

func TestRestoredSourcesContinue(t *testing.T) {
	for _, kind := range []string{"full", "increments", "point in time", "declared", "released"} {
		t.Run(kind, func(t *testing.T) {
			r := newRig(t)
			declare := func() (origin, b jetstream.KeyValue) {
				return r.bucket("A", 1), must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", Sources: []*jetstream.StreamSource{{Name: "A"}}}))
			}
			origin, b := declare()
			copied := func(key string) {
				must(origin.PutString(r.ctx, key, "origin"))
				wait.True(r, "the copy of "+key, func() bool { return r.valueOf(b, key) == "origin" })
			}
			o, save := RestoreOptions{Bump: DefaultBump, ReplaceEmpty: kind == "declared"}, func() { r.create() }
			if kind != "full" {
				_, save = r.follow()
			}
			copied("k")
			must(b.PutString(r.ctx, "k", "own"))
			if kind == "point in time" {
				o.To, o.Streams = r.now(), []string{"KV_B"}
				copied("later")
			}
			save()
			if kind == "released" {
				r.asReleased()
			}
			r.ok(r.js.DeleteKeyValue(r.ctx, "B"))
			if o.Streams == nil {
				r.ok(r.js.DeleteKeyValue(r.ctx, "A"))
			}
			if o.ReplaceEmpty {
				declare()
			}
			r.ok(r.restore(o))
			copied("new")
			if r.valueOf(b, "k") != "own" || r.valueOf(b, "later") != r.valueOf(origin, "later") || strings.Contains(r.notes, "warning") != (kind == "released") {
				t.Fatalf("the restore said %q, and left:\n%s", r.notes, r.dump("B"))
			}
		})
	}
}

// A follower whose last revision was overwritten compares all keys, and continues only if they match.
func TestResumeAtOverwrittenRevision(t *testing.T) {
	for gaps := range 2 {
		t.Run(fmt.Sprint(gaps), func(t *testing.T) {
			r := newRig(t)
			b := r.bucket("B", 1)
			must(b.PutString(r.ctx, "other", "1"))
			must(b.PutString(r.ctx, "k", "1"))
			w, step := r.follow()
			track := w.tracks["KV_B"]
			track.stopTail()
			track.lastTime = 0 // The change log may still have the revision.
			track.model.entries[0].tag += uint32(gaps) << flagBits
			must(b.PutString(r.ctx, "k", "2"))
			step()
			if w.head.GapCount != gaps {
				t.Fatalf("gaps: %v", w.head.Gaps)
			}
			r.expect(time.Time{}, r.dump("B"))
		})
	}
}

func TestFollowersPrune(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	ctx, stop := context.WithCancel(r.ctx)
	var mu sync.Mutex
	var notes string
	var running sync.WaitGroup
	for range 2 {
		f := &Follower{Store: r.store, Session: r.session, Interval: 100 * time.Millisecond, FullInterval: 100 * time.Millisecond, Keep: new(time.Duration)}
		f.Notify = func(text string) {
			mu.Lock()
			defer mu.Unlock()
			notes += text + "\n"
		}
		running.Go(func() { _ = f.Run(ctx) })
	}
	wait.True(r, "three prunes", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return strings.Count(notes, "deleted backup") >= 3
	})
	stop()
	running.Wait()
	if report := must(r.store.Verify(r.ctx)); len(report.Damage)+report.Gaps > 0 || strings.Contains(notes, "damaged") {
		t.Fatalf("%+v\n%s", report, notes)
	}
	r.expect(time.Time{}, r.dump("B"))
}
