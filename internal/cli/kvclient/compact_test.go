package kvclient

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/test/process"
)

// On a server that cannot compact, keys are created again at the worst moment: just before their purge is sent.
func TestCompactByPurgesSparesNewValues(t *testing.T) {
	b := &retainedBucket{t: t, ctx: t.Context()}
	command, err := process.Reference()
	b.check(err)
	server, err := process.OpenCommand(t.TempDir(), "", command)
	b.check(err)
	t.Cleanup(func() { _ = server.Close() })
	nc := server.Connect(t)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute), jetstream.WithClientTrace(&jetstream.ClientTrace{
		RequestSent: func(subject string, body []byte) {
			if strings.Contains(subject, "STREAM.PURGE") && strings.Contains(string(body), "again") {
				b.put("again", "precious")
			}
		},
	}))
	b.check(err)
	b.store, err = js.CreateKeyValue(b.ctx, jetstream.KeyValueConfig{Bucket: "B", History: 5})
	b.check(err)
	b.put("lock", "holder")
	for _, key := range []string{"gone", "again", "lock._cleat.lease"} {
		b.put(key, "old")
		b.check(b.store.Delete(b.ctx, key))
	}
	bucket, err := natskv.Open(b.ctx, js, "B")
	b.check(err)
	bucket.Info.TimeStamp = bucket.Info.TimeStamp.Add(api.CompactAge)
	b.check(bucket.Compact(b.ctx))
	for key, want := range map[string]uint64{"gone": 0, "again": 8, "lock": 1, "lock._cleat.lease": 7} {
		if e, err := bucket.Last(b.ctx, key); err != nil || e.Revision != want {
			t.Errorf("%s is %+v, want revision %d: %v", key, e, want, err)
		}
	}
}

// A marker that is compacted between a preview and its confirmation is not a change of the key.
func TestPlansSurviveACompaction(t *testing.T) {
	b := startRetained(t, "memory")
	past := b.at(b.put("rolled", "good"))
	b.check(b.store.Delete(b.ctx, "rolled"))
	b.check(b.store.Delete(b.ctx, "imported"))
	plan, err := past.PlanRollback(b.ctx, ">")
	b.check(err)
	entries, err := b.Entries(b.ctx, "B", ">", true)
	b.check(err)
	imported, err := b.NewImport(b.ctx, "B", ">", entries, keyfile.Keys{"imported": []byte("good")}, "")
	b.check(err)

	b.check(b.store.PurgeDeletes(b.ctx, jetstream.DeleteMarkersOlderThan(-1)))
	_, err = past.Roll(b.ctx, plan)
	b.check(err)
	_, err = imported.Apply(b.ctx)
	b.check(err)
	if got := b.current(); got["rolled"] != "good" || got["imported"] != "good" {
		t.Errorf("the bucket has %v", got)
	}
}
