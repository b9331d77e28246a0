package kvclient

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// retainedBucket is a client of a real server whose bucket B has a retention window.
type retainedBucket struct {
	Client
	t      *testing.T
	ctx    context.Context
	server *embedded.Server
	store  jetstream.KeyValue
}

func (b *retainedBucket) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func startRetained(t *testing.T, engine string, options ...embedded.Option) *retainedBucket {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	b := &retainedBucket{t: t, ctx: ctx}
	var err error
	b.server, err = embedded.Start(options...)
	b.check(err)
	t.Cleanup(func() { b.check(b.server.Close()) })
	nc, err := nats.Connect(b.server.URL())
	b.check(err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	b.check(err)
	b.Client = Client{Session: &cli.Session{Conn: nc, JS: js, Timeout: time.Minute}}
	cfg := jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{api.MetadataRetain: "1h", api.MetadataStorage: engine}}
	if engine == "memory" {
		cfg.Storage = jetstream.MemoryStorage
	}
	if b.store, err = js.KeyValue(ctx, "B"); err != nil {
		b.store, err = js.CreateKeyValue(ctx, cfg)
	}
	b.check(err)
	return b
}

func (b *retainedBucket) at(revision uint64) Past {
	at := new(Moment)
	b.check(at.Set(fmt.Sprint(revision)))
	return Past{b.Client, "B", at}
}

func (b *retainedBucket) put(key, value string) uint64 {
	revision, err := b.store.PutString(b.ctx, key, value)
	b.check(err)
	return revision
}

// current reads the bucket as an unmodified client does.
func (b *retainedBucket) current() map[string]string {
	entries, err := b.Entries(b.ctx, "B", ">", false)
	b.check(err)
	keys := map[string]string{}
	for key, e := range entries {
		keys[key] = string(e.Value())
	}
	return keys
}

func (b *retainedBucket) rollBack(revision uint64) {
	plan, err := b.at(revision).PlanRollback(b.ctx, ">")
	b.check(err)
	_, err = b.at(revision).Roll(b.ctx, plan)
	b.check(err)
}

func TestRollbackToEveryRevision(t *testing.T) {
	for seed, engine := range []string{"memory", "file", "rocksdb"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			b, random := startRetained(t, engine), rand.New(rand.NewPCG(uint64(seed), 33))
			states := []map[string]string{{}} // by revision
			for i := range 25 {
				key, keys := fmt.Sprint("k.", random.IntN(5)), maps.Clone(states[i])
				if random.IntN(4) == 0 {
					b.check(b.store.Delete(b.ctx, key))
					delete(keys, key)
				} else {
					keys[key] = strings.Repeat("v", random.IntN(4))
					b.put(key, keys[key])
				}
				if states = append(states, keys); random.IntN(8) == 0 {
					b.check(b.store.PurgeDeletes(b.ctx, jetstream.DeleteMarkersOlderThan(-1)))
				}
			}
			for _, revision := range random.Perm(len(states)) {
				b.rollBack(uint64(revision))
				if got := b.current(); !maps.Equal(got, states[revision]) {
					t.Fatalf("after a rollback to %d the bucket is %v, want %v", revision, got, states[revision])
				}
			}
		})
	}
}

// A large rollback reads several pages, stops at a key that changed after the preview, and can be continued.
func TestLargeRollbackResumes(t *testing.T) {
	t.Parallel()
	const keys = 4200
	b := startRetained(t, "file")
	fill := func(value string) {
		for first := 0; first < keys; first += 700 {
			steps := make([]Step, 700)
			for i := range steps {
				steps[i] = Step{op: "put", key: fmt.Sprintf("k%04d", first+i), value: []byte(value)}
			}
			_, err := b.Transact(b.ctx, "B", steps)
			b.check(err)
		}
	}
	fill("good")
	want := b.current()
	fill("bad")

	plan, err := b.at(keys).PlanRollback(b.ctx, ">")
	b.check(err)
	b.put("k1500", "concurrent")
	done, err := b.at(keys).Roll(b.ctx, plan)
	if got := b.current(); len(plan.Changes) != keys || len(done) != 1000 || cli.ExitCode(err) != cli.ExitConflict ||
		got["k0999"] != "good" || got["k1000"] != "bad" || got["k1500"] != "concurrent" {
		t.Fatalf("%d of %d changes made, with error %v; k1500 is %q", len(done), len(plan.Changes), err, got["k1500"])
	}
	b.rollBack(keys)
	if !maps.Equal(b.current(), want) {
		t.Error("the continued rollback did not restore the bucket")
	}
}

func TestWindowIsEncryptedAndSurvivesRestart(t *testing.T) {
	for _, engine := range []string{"file", "rocksdb"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			const secret = "the superseded secret"
			dir := t.TempDir()
			options := []embedded.Option{embedded.WithDir(dir), embedded.WithConfig(`jetstream { key: "a passphrase for this test" }`)}
			b := startRetained(t, engine, options...)
			b.put("k", secret)
			b.put("k", "newer")
			b.check(b.server.Close())
			b.check(filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
				if err != nil || !d.Type().IsRegular() {
					return err
				}
				data, err := os.ReadFile(path)
				if strings.Contains(string(data), secret) {
					t.Errorf("%s has the value in plain text", path)
				}
				return err
			}))

			b = startRetained(t, engine, options...)
			w, err := b.store.WatchAll(b.ctx, jetstream.ResumeFromRevision(1))
			b.check(err)
			var values []string
			b.check(b.ReadInitial(b.ctx, w, func(e jetstream.KeyValueEntry) error {
				values = append(values, string(e.Value()))
				return nil
			}))
			if got := strings.Join(values, ", "); got != secret+", newer" {
				t.Errorf("a resumed watch received %q", got)
			}
		})
	}
}

func TestWindowCountsTowardQuota(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "file", embedded.WithConfig(`
		accounts { A { jetstream { max_file: 1MB }, users: [{user: a, password: a}] } }
		no_auth_user: a`))
	var err error
	for i := 0; i < 20 && err == nil; i++ {
		_, err = b.store.Put(b.ctx, "k", make([]byte, 100<<10))
	}
	if err == nil || !strings.Contains(err.Error(), "resource limits exceeded") {
		t.Fatalf("overwrites of 2 MB in an account of 1 MB: %v", err)
	}
	b.check(b.store.Purge(b.ctx, "k"))
	info, err := b.JS.AccountInfo(b.ctx)
	b.check(err)
	if info.Store > 10<<10 {
		t.Errorf("the account uses %d bytes after a purge", info.Store)
	}
}

func TestRollbackRestoresValuesAtTheLimit(t *testing.T) {
	t.Parallel()
	const payloadMax = 2048
	b := startRetained(t, "memory", embedded.WithConfig(fmt.Sprint("max_payload: ", payloadMax)))
	for _, limit := range []int{payloadMax, 1024, 40, 128} {
		s, err := b.JS.Stream(b.ctx, "KV_B")
		b.check(err)
		if cfg := s.CachedInfo().Config; limit < payloadMax {
			cfg.MaxMsgSize = int32(limit)
			_, err = b.JS.UpdateStream(b.ctx, cfg)
			b.check(err)
		}
		var good uint64
		for spare := 0; spare < min(limit, 200); spare += 7 {
			good = b.put(fmt.Sprint("k", limit, ".", spare), strings.Repeat("v", limit-spare))
		}
		want := b.current()
		for key := range want {
			if strings.HasPrefix(key, fmt.Sprint("k", limit, ".")) {
				b.put(key, "bad")
			}
		}
		b.put("extra", "bad")
		b.rollBack(good)
		if !maps.Equal(b.current(), want) {
			t.Fatalf("with a limit of %d bytes, the rollback did not restore the bucket", limit)
		}
	}

	// A change after the preview is detected with and without room for the expected revision.
	for _, size := range []int{0, 128} {
		good := b.put("raced", strings.Repeat("v", size))
		b.put("raced", "bad")
		plan, err := b.at(good).PlanRollback(b.ctx, "raced")
		b.check(err)
		b.put("raced", "concurrent")
		if _, err := b.at(good).Roll(b.ctx, plan); cli.ExitCode(err) != cli.ExitConflict || b.current()["raced"] != "concurrent" {
			t.Errorf("a rollback of %d bytes over a concurrent write: %v", size, err)
		}
	}
}
