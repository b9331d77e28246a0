package kvclient

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

func TestRollbackPlan(t *testing.T) {
	old, current := []byte("old"), []byte("new")
	then := []api.PastEntry{
		{Key: "changed", Value: old}, {Key: "compacted", Value: old}, {Key: "deleted", Value: old}, {Key: "empty"},
		{Key: "equal", Value: old}, {Key: "expired", Value: old, Expired: true}, {Key: "inherits", Value: old},
		{Key: "leased", Value: old, Leased: true}, {Key: "l._cleat.lease", Value: old}, {Key: "purged", Erased: true},
		{Key: "recreated", Deleted: true}, {Key: "ttl", Value: old, TTL: time.Hour},
	}
	now := []api.PastEntry{
		{Key: "changed", Revision: 1, Value: current}, {Key: "deleted", Revision: 2, Deleted: true},
		{Key: "equal", Revision: 3, Value: old}, {Key: "held", Revision: 4, Value: current, Leased: true},
		{Key: "inherits", Revision: 5, Value: current, TTL: time.Minute}, {Key: "purged", Revision: 6},
		{Key: "recreated", Revision: 7, Value: current},
	}
	plan := Past{}.plan(then, now, &jetstream.StreamConfig{Metadata: map[string]string{api.MetadataKeepTTL: "true"}})
	plan.made = time.Now()
	x := &executor{keepsMarkers: true, ttl: plan.ttlHeader}
	batch, err := x.writeOps(plan.Changes)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, m := range batch {
		op := map[bool]string{true: "del", false: "put"}[m.Operation == kv.Delete]
		got = append(got, fmt.Sprintf("%s %s %q @%d %.1s", op, m.Key, m.Value, *m.Revision, m.Header.Get(jetstream.MsgTTLHeader)))
	}
	want := []string{`put changed "old" @1 `, `put compacted "old" @0 `, `put deleted "old" @2 `, `put empty "" @0 `,
		`put inherits "old" @5 n`, `del recreated "" @7 `, `put ttl "old" @0 3`}
	if !slices.Equal(got, want) {
		t.Errorf("the transaction is\n%q, want\n%q", got, want)
	}
	skipped := []SkippedKey{{"expired", "expired"}, {"held", "leased"}, {"leased", "leased"}, {"purged", "purged"}}
	if !slices.Equal(plan.Skipped, skipped) || plan.Equal != 1 {
		t.Errorf("skipped %v with %d equal, want %v with 1", plan.Skipped, plan.Equal, skipped)
	}

	plan.made = plan.made.Add(-2 * time.Hour)
	if _, err := x.writeOps(plan.Changes); err == nil {
		t.Error("a value that expired after the preview is written")
	}
}
