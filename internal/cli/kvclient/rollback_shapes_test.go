package kvclient

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/natskv"
)

func TestLargeRollbackMarksTheShapeUntilItIsComplete(t *testing.T) {
	t.Parallel()
	const shapeKey = "app._shape"
	b := startRetained(t, "memory")
	core, err := natskv.Open(b.ctx, b.JS, "B")
	b.check(err)
	fill := func(value string) (revision uint64) {
		for half := range 2 {
			var ops []natskv.Op
			for i := range 550 {
				ops = append(ops, natskv.Op{Key: fmt.Sprintf("app.l.%d%03d", half, i), Value: []byte(value)})
			}
			revision, err = core.Commit(b.ctx, ops)
			b.check(err)
		}
		return revision
	}
	file, err := keyfile.Read([]byte(`{"l": {}}`), keyfile.Options{Format: keyfile.JSON, Prefix: "app", Nested: true, Flatten: true})
	b.check(err)
	b.put(shapeKey, string(file.Keys[shapeKey]))
	good := b.at(fill("good"))
	want := b.current()
	for _, filter := range []string{">", "app.l.>"} {
		fill("bad")
		plan, err := good.PlanRollback(b.ctx, filter)
		b.check(err)
		b.put("app.l.1549", "changed after the preview")
		plan.fence = fence{} // The put stands for one that follows the first transaction.
		done, err := good.Roll(b.ctx, plan)
		if shape := b.current()[shapeKey]; err == nil || !keyfile.IsIncomplete(shapeKey, []byte(shape), filter) {
			t.Fatalf("%s: the interrupted rollback left %s (%v)", filter, shape, err)
		}
		plan, err = good.PlanRollback(b.ctx, filter)
		b.check(err)
		b.put("app.l.late", "from the writer of the mark")
		if _, err = good.Roll(b.ctx, plan); err == nil {
			t.Fatalf("%s: the rollback removed the mark, and missed a key", filter)
		}
		plan, err = good.PlanRollback(b.ctx, filter)
		b.check(err)
		_, err = good.Roll(b.ctx, plan)
		b.check(err)
		if got := b.current(); !maps.Equal(got, want) {
			t.Fatalf("%s: the keys differ, and the shape is %s", filter, got[shapeKey])
		}
		_, err = b.at(done[len(done)-1].Revision).PlanRollback(b.ctx, filter)
		if !strings.Contains(fmt.Sprint(err), "only a part") {
			t.Errorf("%s: a rollback to the moment between the transactions: %v", filter, err)
		}
	}
}

// planNested plans an import of a JSON file below the prefix p.
func (b *retainedBucket) planNested(text, prune string) (*Import, error) {
	file, err := keyfile.Read([]byte(text), keyfile.Options{Format: keyfile.JSON, Prefix: "p", Nested: true, Flatten: true})
	b.check(err)
	entries, err := b.Entries(b.ctx, "B", "p.>", true)
	b.check(err)
	return b.NewImport(b.ctx, "B", "p.>", entries, file.Keys, prune)
}

func (b *retainedBucket) importNested(text, prune string) (revision uint64) {
	plan, err := b.planNested(text, prune)
	b.check(err)
	results, err := plan.Apply(b.ctx)
	b.check(err)
	return results[len(results)-1].Revision
}

func TestRollbackConflictsWithAnImportAfterItsPreview(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory")
	first := b.at(b.importNested(`{"a":1,"b":1}`, ""))
	for late, checksFilters := range map[string]bool{`{"a":2,"b":3}`: true, `{"a":2}`: false} {
		b.importNested(`{"a":2,"b":1}`, "")
		plan, err := first.PlanRollback(b.ctx, ">")
		b.check(err)
		if !checksFilters {
			plan.fence.filters[0] = "p..>" // The server refuses this as it refuses every filter before format 14.
		}
		b.importNested(late, "p.>")
		if _, err := first.Roll(b.ctx, plan); cli.ExitCode(err) != cli.ExitConflict {
			t.Fatalf("after %s, the rollback left %v: %v", late, b.current(), err)
		}
	}

	plan, err := first.PlanRollback(b.ctx, ">")
	b.check(err)
	b.put("outside", "1")
	b.put("p.lock._cleat.queue", "{}")
	_, err = first.Roll(b.ctx, plan)
	b.check(err)
}

// The server checks only one filter in a transaction, so the client must compare the keys of two files.
func TestRollbackComparesWhereTheServerCannotCheck(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory")
	b.importNested(`{"a":1,"b":1}`, "")
	b.put("q._shape", b.current()["p._shape"])
	good := b.at(b.put("q.a", "1"))
	b.put("p.a", "2")
	b.put("q.a", "2")
	plan, err := good.PlanRollback(b.ctx, ">")
	b.check(err)
	b.put("p.b", "3")
	if _, err := good.Roll(b.ctx, plan); cli.ExitCode(err) != cli.ExitConflict || b.current()["p.a"] != "2" {
		t.Fatalf("the rollback mixed two versions: %v, %v", b.current(), err)
	}
}

func TestRollbackDoesNotUndoAPurgeAfterItsPreview(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory")
	good := b.at(b.put("secret", "1"))
	b.check(b.store.Delete(b.ctx, "secret"))
	plan, err := good.PlanRollback(b.ctx, ">")
	b.check(err)
	b.check(b.store.Purge(b.ctx, "secret"))
	if _, err := good.Roll(b.ctx, plan); cli.ExitCode(err) != cli.ExitConflict || len(b.current()) > 0 {
		t.Fatalf("the rollback left %v: %v", b.current(), err)
	}
}

func TestImportDoesNotReleaseAPartOfAnother(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory")
	for _, repair := range []struct{ written, text, prune string }{
		{"p.a", `{"a":2,"b":2}`, ""},
		{"p.a", `{"a":1}`, ""},
		{"p.a", `{"c":3}`, "p.>"},
		{"p.restored", `{"a":2,"b":2}`, ""}, // A rollback writes keys that the marked shape does not name.
	} {
		b.importNested(`{"a":0,"b":0}`, "p.>")
		b.put("p._shape", string(keyfile.MarkIncomplete("p._shape", []byte(b.current()["p._shape"]), "p.>")))
		b.put(repair.written, "2")
		b.put("p.lock._cleat.queue", "{}")
		if _, err := b.planNested(`{"c":3}`, ""); cli.ExitCode(err) != cli.ExitConflict {
			t.Fatalf("an import of another key: %v", err)
		}
		b.importNested(repair.text, repair.prune)
		if keyfile.IsIncomplete("p._shape", []byte(b.current()["p._shape"]), "p.>") {
			t.Errorf("%+v left the mark", repair)
		}
	}
}

func TestImportDoesNotReleaseAHalfPrunedFile(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory")
	for _, repair := range []struct{ text, prune string }{
		{`{"a":1}`, "p.>"},
		{`{"a":1}`, "p.old.>"}, // The interrupted import may have had this filter.
		{`{"a":0,"old":{"x":0,"y":0}}`, ""},
	} {
		b.importNested(`{"a":0,"other":0,"old":{"x":0,"y":0}}`, "p.>")
		file, err := keyfile.Read([]byte(`{"a":1}`), keyfile.Options{Format: keyfile.JSON, Prefix: "p", Nested: true, Flatten: true})
		b.check(err)
		b.put("p._shape", string(keyfile.MarkIncomplete("p._shape", file.Keys["p._shape"], "p.>")))
		b.put("p.a", "1")
		b.check(b.store.Delete(b.ctx, "p.old.x"))
		if _, err := b.planNested(`{"a":1}`, ""); cli.ExitCode(err) != cli.ExitConflict {
			t.Fatalf("the repetition without --prune: %v", err)
		}
		b.importNested(repair.text, repair.prune)
		if keyfile.IsIncomplete("p._shape", []byte(b.current()["p._shape"]), "p.>") {
			t.Errorf("%+v left the mark", repair)
		}
	}
}
