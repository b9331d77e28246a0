package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestAccountsTakeTurnsInTheChangeQueue(t *testing.T) {
	var q changeQueue
	add := func(names string) {
		for name := range strings.FieldsSeq(names) {
			q.add([]meta.Key{{Account: name[:1], Name: name}})
		}
	}
	expect := func(names string, due int, except ...string) {
		t.Helper()
		for name := range strings.FieldsSeq(names) {
			if k, _ := q.pop(except); k.Name != name {
				t.Fatalf("got %q, want %s", k.Name, name)
			}
		}
		if q.due != due {
			t.Fatalf("%d streams are due, want %d", q.due, due)
		}
	}
	add("a1 a2 a3 a1 a4")
	q.beginRound()
	expect("a1", 3)
	add("b1 b2 b3 b4 c1 a2 a1")
	expect("b1 c1 a2 b2", 2)
	expect("b3", 2, "a")
	expect("a3 b4 a4", 0)
	q.beginRound()
	expect("a1", 0)
	if _, ok := q.pop(nil); ok || !q.empty() || len(q.byAccount) > 0 {
		t.Errorf("the queue is not empty: %+v", q)
	}
}

// slowHooks takes five seconds to start a stream with many subjects.
type slowHooks struct{ Hooks }

func (h slowHooks) StreamStarted(s *Stream) {
	if len(s.Config().Subjects) > slowHookSubjects {
		time.Sleep(5 * time.Second)
	}
}

func TestSlowHookDelaysOnlyItsAccount(t *testing.T) {
	runInBubble(t, "one server", func(t *testing.T) {
		c := start(t, Options{FS: vfs.NewMem(), Name: "solo", Hooks: slowHooks{deaf{}}})
		done := make(chan string, 3)
		for _, name := range []string{"a1", "a2", "b1"} {
			cfg := bucket(name, 1, api.FileStorage)
			for i := 0; name == "a1" && i < slowHookSubjects; i++ {
				cfg.Subjects = append(cfg.Subjects, fmt.Sprint("s", i))
			}
			c.CreateStream(name[:1], cfg, meta.Limits{}, func(_ *Stream, _ bool, err error) { done <- fmt.Sprint(name, " ", err) })
			time.Sleep(time.Second)
		}
		if len(done) != 1 || <-done != "b1 <nil>" {
			t.Fatal("only the other account's stream must be ready")
		}
		if got := <-done + <-done; strings.Count(got, "<nil>") != 2 {
			t.Error(got)
		}
	})
}
