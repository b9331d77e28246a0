package kvclient

import (
	"fmt"
	"maps"
	"strings"
	"testing"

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
