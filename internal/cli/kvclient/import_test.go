package kvclient

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
)

func TestImportConflictChangesNothing(t *testing.T) {
	b := startRetained(t, "memory")
	for _, key := range []string{"same", "changed", "pruned", "new"} {
		for _, existing := range []string{"same", "changed", "pruned"} {
			b.put(existing, "1")
		}
		entries, err := b.Entries(b.ctx, "B", ">", true)
		b.check(err)
		plan, err := b.NewImport(b.ctx, "B", ">", entries, keyfile.Keys{"same": []byte("1"), "changed": []byte("2"), "new": nil}, ">")
		b.check(err)
		b.put(key, "other")
		before := b.current()
		_, err = plan.Apply(b.ctx)
		var said strings.Builder
		if (cli.Target{}).Report(&said, err) != cli.ExitConflict || !strings.Contains(said.String(), key+": changed") || !maps.Equal(b.current(), before) {
			t.Errorf("after a put of %s: %s%v", key, &said, b.current())
		}
	}
}

func TestImportLimitCountsOnlyChanges(t *testing.T) {
	b := startRetained(t, "memory")
	wanted := keyfile.Keys{}
	for _, changes := range []int{1001, 1000} {
		for range changes {
			wanted[fmt.Sprint(len(wanted))] = []byte("v")
		}
		entries, err := b.Entries(b.ctx, "B", ">", true)
		b.check(err)
		plan, err := b.NewImport(b.ctx, "B", ">", entries, wanted, "")
		b.check(err)
		_, err = plan.Apply(b.ctx)
		b.check(err)
		if (plan.NotAtomic == "") != (changes == 1000) || len(b.current()) != len(wanted) {
			t.Errorf("%d changes: %q, %d keys", changes, plan.NotAtomic, len(b.current()))
		}
	}
}

func TestUnansweredImportIsUnknown(t *testing.T) {
	b := startRetained(t, "memory")
	plan, err := b.NewImport(b.ctx, "B", ">", nil, keyfile.Keys{"a": nil}, "")
	b.check(err)
	b.Conn.Close()
	for _, reason := range []string{"", "too large"} {
		plan.NotAtomic = reason
		if results, err := plan.Apply(b.ctx); len(results) != 1 || !results[0].Unknown() || plan.NotAtomic != reason {
			t.Errorf("%q: %v, %v", reason, results, err)
		}
	}
}

func TestBelow(t *testing.T) {
	for pattern, want := range map[string]string{">": "a.b.>", "a.>": "a.b.>", "*.b.c": "a.b.c", "a.b.*.>": "a.b.*.>", "a.b": "", "a.bc.>": "", "*": "", "": ""} {
		if got := Below("a.b", pattern); got != want {
			t.Errorf("%q: got %q, want %q", pattern, got, want)
		}
	}
}

// planImport plans a pruning import of keys below the prefix p.
func (b *retainedBucket) planImport(wanted keyfile.Keys) *Import {
	entries, err := b.Entries(b.ctx, "B", "p.>", true)
	b.check(err)
	plan, err := b.NewImport(b.ctx, "B", "p.>", entries, wanted, "p.>")
	b.check(err)
	return plan
}

func TestPruningImportConflictsOnlyWithNewData(t *testing.T) {
	b := startRetained(t, "memory")
	b.put("p.a", "")
	one, two := b.planImport(keyfile.Keys{"p.a": nil, "p.b": nil}), b.planImport(keyfile.Keys{"p.a": nil, "p.c": nil})
	b.put("outside", "1")
	b.put("p.lock._cleat.queue", "{}")
	for i := range 5000 { // More than the server examines, so the import must advance its revision.
		b.check(b.Conn.PublishMsg(&nats.Msg{Subject: fmt.Sprint("$KV.B.p.lock", i), Header: nats.Header{"KV-Operation": {"DEL"}}}))
	}
	_, err := one.Apply(b.ctx)
	b.check(err)
	_, err = two.Apply(b.ctx)
	if _, merged := b.current()["p.c"]; merged || cli.ExitCode(err) != cli.ExitConflict {
		t.Errorf("the second import left %v: %v", b.current(), err)
	}
}
