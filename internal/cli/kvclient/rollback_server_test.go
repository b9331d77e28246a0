package kvclient

import (
	"context"
	"errors"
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

func connectEmbedded(t *testing.T, options ...embedded.Option) *retainedBucket {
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
	b.Client = Client{Session: &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: js, Timeout: time.Minute}}
	return b
}

func startRetained(t *testing.T, engine string, options ...embedded.Option) *retainedBucket {
	b := connectEmbedded(t, options...)
	cfg := jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{api.MetadataRetain: "1h", api.MetadataStorage: engine}}
	if engine == "memory" {
		cfg.Storage = jetstream.MemoryStorage
	}
	var err error
	if b.store, err = b.JS.KeyValue(b.ctx, "B"); err != nil {
		b.store, err = b.JS.CreateKeyValue(b.ctx, cfg)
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
				states = append(states, keys)
				if random.IntN(8) == 0 {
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
			for e := <-w.Updates(); e != nil; e = <-w.Updates() {
				values = append(values, string(e.Value()))
			}
			b.check(w.Stop())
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

	// A change after the preview fails the whole transaction, also for a value at the limit.
	want := map[string]string{"r.a": "small", "r.b": strings.Repeat("v", 128), "r.c": "small"}
	var good uint64
	for key, value := range want {
		good = b.put(key, value)
	}
	for key := range want {
		b.put(key, "bad")
	}
	plan, err := b.at(good).PlanRollback(b.ctx, "r.*")
	b.check(err)
	b.put("r.b", "concurrent")
	_, err = b.at(good).Roll(b.ctx, plan)
	if got := b.current(); cli.ExitCode(err) != cli.ExitConflict || got["r.a"] != "bad" || got["r.b"] != "concurrent" || got["r.c"] != "bad" {
		t.Errorf("a rollback over a concurrent write: %v", err)
	}

	// The value is stored as a plain put stores it, so it also fits a mirror with the same limit.
	b.rollBack(good)
	s, err := b.JS.Stream(b.ctx, "KV_B")
	b.check(err)
	m, err := s.GetLastMsgForSubject(b.ctx, "$KV.B.r.b")
	b.check(err)
	if string(m.Data) != want["r.b"] || m.Header.Get(jetstream.ExpectedLastSubjSeqHeader)+m.Header.Get("Nats-Batch-Id") != "" {
		t.Errorf("the restored value has %d bytes and the headers %v", len(m.Data), m.Header)
	}
}

// sendParts sends one transaction on the key k. Each message is its headers, separated by ";", and its data after a "|".
func (b *retainedBucket) sendParts(id string, all ...string) error {
	var messages []*nats.Msg
	for _, text := range all {
		m := nats.NewMsg("$KV.B.k")
		header, data, _ := strings.Cut(strings.ReplaceAll(text, "Part=", api.HeaderBatchPart+"="), "|")
		for line := range strings.SplitSeq(header, ";") {
			name, value, _ := strings.Cut(line, "=")
			m.Header.Set(name, value)
		}
		m.Header.Set("Nats-Batch-Id", id)
		m.Data, messages = []byte(data), append(messages, m)
	}
	last := len(all) - 1
	for _, m := range messages[:last] {
		b.check(b.Conn.PublishMsg(m))
	}
	messages[last].Header.Set("Nats-Batch-Commit", "1")
	_, err := b.JS.PublishMsg(b.ctx, messages[last])
	return err
}

func TestPartsStayWithinTheLimits(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory", embedded.WithConfig("max_payload: 2048"))
	s, err := b.JS.Stream(b.ctx, "KV_B")
	b.check(err)
	half, cfg := strings.Repeat("v", 1024), s.CachedInfo().Config
	cfg.AllowAtomicPublish, cfg.AllowMsgTTL = true, true
	for i, c := range []struct {
		valueMax int32
		messages []string
		want     *api.Error
	}{
		{-1, []string{"Part=1 0 2048|" + half, "Part=1 1024 2048;Nats-TTL=1h|" + half}, nil},
		{-1, []string{"Part=1 0 2049|" + half, "Part=1 1024 2049|v" + half}, api.ErrMessageExceedsMaximum},
		{-1, []string{"Part=1 0 2048|" + half, "Part=1 1024 2048;Own=header|" + half}, api.ErrMessageExceedsMaximum},
		{4, []string{"Part=1 0 4;Nats-TTL=1h|four"}, nil},
		{4, []string{"Part=1 0 5|five!"}, api.ErrMessageExceedsMaximum},
		{4, []string{"Part=1 0 4;Own=header|four"}, api.ErrMessageExceedsMaximum},
		{4, []string{"Part=1 0 4;Nats-TTL=" + strings.Repeat("0", 40) + "1h|four"}, api.ErrMessageExceedsMaximum},
		{4, []string{"Part=1 0 4|four", "Nats-Batch-Sequence=2|four"}, api.ErrMessageExceedsMaximum},
		{4, []string{"Part=1 0 4;Nats-Expected-Last-Subject-Sequence=1|four"}, api.ErrWrongLastSequence},
		{4, []string{"Part=1 2 4|ur"}, api.ErrAtomicIncomplete},
		{4, []string{"Part=1 0 4|f", "Part=1 2 4|ur"}, api.ErrAtomicIncomplete},
		{4, []string{"Part=1 0 4|fo", "Part=1 2 3|u"}, api.ErrAtomicIncomplete},
		{4, []string{"Part=1 0 4|fo", "Nats-Batch-Sequence=1|ur"}, api.ErrAtomicIncomplete},
		{4, []string{"Part=1 0 4|fo"}, api.ErrBatchPartInvalid},
		{4, []string{"Part=1 0 2|four"}, api.ErrBatchPartInvalid},
		{4, []string{"Part=1 -1 4|four"}, api.ErrBatchPartInvalid},
	} {
		cfg.MaxMsgSize = c.valueMax
		s, err := b.JS.UpdateStream(b.ctx, cfg)
		b.check(err)
		before := s.CachedInfo().State.LastSeq
		err = b.sendParts(fmt.Sprint(i), c.messages...)
		info, infoErr := s.Info(b.ctx)
		b.check(infoErr)
		if stored := info.State.LastSeq > before; stored != (c.want == nil) || c.want != nil && !refusedWith(err, c.want) {
			t.Errorf("%.60q: stored is %v, and the error is %v; want %v", c.messages, stored, err, c.want)
		}
	}
}

func refusedWith(err error, want *api.Error) bool {
	var refused *jetstream.APIError
	return errors.As(err, &refused) && uint16(refused.ErrorCode) == want.ErrCode
}
