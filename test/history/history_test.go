//go:build unix

package history

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/test/wait"
)

// way is one way to lose the writes that follow prepare.
type way struct {
	name          string
	flags         []string // of both buckets
	prepare, lose func(*world)

	cause     string // of the history afterward
	jumps     bool   // revisions keep increasing
	unrelated bool   // even a mirror that lacks the lost writes must stop
	keeps     bool   // nothing is lost, so every mirror continues
	// reissued: clients that resume by revision alone cannot notice the loss. docs/recovery.md says so.
	reissued bool
	// holes: the lost revisions lie below the branch, so a resume after one of them looks valid. The manual says to restart such clients.
	holes bool
}

var (
	replicated = []string{"--replicas", "3"}
	sole       = []string{"--replicas", "1", "--tags", "n0"}
)

var ways = []way{
	{name: "recover", cause: "recover", jumps: true, flags: replicated,
		prepare: func(w *world) { w.stop(0) },
		lose: func(w *world) {
			w.stop(1, 2)
			w.cleat("cluster", "recover", "--from", w.data(0), "--i-accept-loss")
			w.start(0)
		}},
	{name: "resolve", cause: "resolve", jumps: true, holes: true, flags: append(replicated, "--history", "5"), lose: (*world).resolve},
	{name: "repair", cause: "repair", jumps: true, holes: true, flags: append(sole, "--history", "5"), lose: (*world).repair},
	{name: "backup-restore", cause: "restore", jumps: true, flags: replicated,
		prepare: func(w *world) { w.cleat("backup", "create", w.path("saved"), "b", "locks") },
		lose: func(w *world) {
			w.each("kv", "del", "%s", "--force")
			w.each("kv", "add", "%s") // A program declares it again.
			w.cleat("backup", "restore", w.path("saved"), "--replace-empty")
		}},
	{name: "kv-restore", cause: "restore", flags: replicated,
		prepare: func(w *world) { w.each("kv", "backup", "%s", w.path("saved-%s")) },
		lose: func(w *world) {
			w.each("kv", "del", "%s", "--force")
			w.each("kv", "restore", w.path("saved-%s"))
		}},
	{name: "promote", cause: "promote", jumps: true, keeps: true, flags: append(replicated, "--mirror", "%s-origin"),
		lose: func(w *world) {
			w.each("kv", "del", "%s-origin", "--force")
			w.each("kv", "edit", "%s", "--no-mirror")
			w.suffix = ""
		}},
	{name: "memory-sole", cause: "memory-lost", unrelated: true, flags: append(sole, "--storage", "memory"),
		lose: func(w *world) { w.stop(0); w.start(0) }},
	{name: "memory-replicated", cause: "memory-lost", unrelated: true, flags: append(replicated, "--storage", "memory"),
		lose: (*world).loseMemory},
	{name: "recreate", cause: "create", unrelated: true, flags: replicated,
		lose: func(w *world) {
			w.each("kv", "del", "%s", "--force")
			w.each("kv", "add", "%s")
		}},
	{name: "sole-disk", cause: "disk-snapshot", jumps: true, flags: append(sole, "--storage", "rocksdb"),
		prepare: func(w *world) { w.snapshot(0) },
		lose:    func(w *world) { w.rollBack(0); w.start(0) }},
	{name: "all-disks", cause: "disk-snapshot", jumps: true, flags: replicated,
		prepare: func(w *world) { w.snapshot(0, 1, 2) },
		lose: func(w *world) {
			w.rollBack(0, 1, 2)
			for i := range w.servers {
				w.cleat("cluster", "new-history", "--from", w.data(i))
			}
			w.start(0, 1, 2)
		}},
	{name: "undeclared-reissued", cause: "create", reissued: true, flags: replicated,
		prepare: func(w *world) { w.snapshot(0, 1, 2) },
		lose:    func(w *world) { w.rollBackUnseen("x", "y", "z", "last") }},
	{name: "undeclared-overwritten", cause: "create", reissued: true, flags: append(replicated, "--retain", "1h"),
		prepare: func(w *world) { w.snapshot(0, 1, 2) },
		lose:    func(w *world) { w.rollBackUnseen("gone", "also", "gone", "also", "gone") }},
	{name: "undeclared-key-lost", cause: "create", reissued: true, flags: replicated,
		prepare: func(w *world) { w.snapshot(0, 1, 2) },
		lose:    func(w *world) { w.rollBackUnseen("changed", "changed", "changed", "changed") }},
	{name: "one-replica-of-three", cause: "create", jumps: true, keeps: true, flags: replicated,
		prepare: func(w *world) { w.snapshot(0) },
		lose:    func(w *world) { w.rollBack(0); w.start(0) }},
}

const lost = "a-value-that-is-lost"

func TestHistories(t *testing.T) {
	for i, way := range ways {
		if testing.Short() && i > 0 {
			break
		}
		t.Run(way.name, func(t *testing.T) {
			w := newWorld(t, way)
			w.put("kept", "changed", "same")
			wait.For(w, "the early mirror", func() error { return w.copyMatches(w.early, "mirror") })
			w.ok(w.early.Stop())
			if way.prepare != nil {
				way.prepare(w)
			}
			followers := w.follow()
			w.put(lost, "changed", "gone", "also")
			for _, f := range followers {
				wait.For(w, f.name+", before the loss", f.check)
			}
			before := w.history()
			w.before = w.contents()

			way.lose(w)
			wait.For(w, "the new history", func() error {
				if h := w.history(); h.Cause != way.cause {
					return fmt.Errorf("it is %+v", h)
				}
				return nil
			})
			w.put("new", "after")
			w.ok(w.early.Start())
			if got := w.contents()["v.changed"]; (got == lost) != way.keeps {
				t.Fatalf("the key that was changed has the value %q", got)
			}
			for _, f := range followers {
				wait.For(w, f.name, f.check)
			}
			switch h := w.history(); {
			case way.cause == "create" || way.unrelated:
				if (h.ID != before.ID) != way.unrelated {
					t.Errorf("history %+v follows %+v", h, before)
				}
			case h.Parent != before.ID || h.Branch != 2 && !h.Inexact && !way.keeps:
				t.Errorf("history %+v does not branch off %+v after revision 2", h, before)
			}
		})
	}
}

func (w *world) snapshot(servers ...int) {
	w.stop(servers...)
	for _, i := range servers {
		w.ok(os.CopyFS(w.data(i)+".snapshot", os.DirFS(w.data(i))))
	}
	w.start(servers...)
}

func (w *world) rollBack(servers ...int) {
	w.stop(servers...)
	for _, i := range servers {
		w.ok(os.RemoveAll(w.data(i)))
		w.ok(os.Rename(w.data(i)+".snapshot", w.data(i)))
	}
}

// rollBackUnseen restores all disks, and writes past the lost revisions before any other process can reconnect.
func (w *world) rollBackUnseen(keys ...string) {
	defer w.pause()()
	w.rollBack(0, 1, 2)
	w.start(0, 1, 2)
	w.put("new", keys...)
}

// replicas returns the file engines of a stopped server that hold the lost value, with the files that contain it.
func (w *world) replicas(server int) map[string][]string {
	found := map[string][]string{}
	for _, path := range must(filepath.Glob(w.data(server) + "/streams/*/*")) {
		if name := filepath.Base(filepath.Dir(path)); bytes.Contains(must(os.ReadFile(path)), []byte(lost)) {
			found[name] = append(found[name], path)
		}
	}
	return found
}

func (w *world) repair() {
	w.stop(0)
	for name, files := range w.replicas(0) {
		for _, path := range files {
			w.ok(os.WriteFile(path, bytes.ReplaceAll(must(os.ReadFile(path)), []byte(lost), bytes.ToUpper([]byte(lost))), 0o600))
		}
		w.cleat("inspect", "repair", w.data(0), "--discard-damaged", name)
	}
	w.start(0)
}

// resolve removes writes from the replicas on one server, stops all replicas as the comparison would after ten minutes,
// and keeps the incomplete ones.
func (w *world) resolve() {
	w.cleat("kv", "del", "near", "--force") // It has the lost value too.
	w.hasNear = false
	w.stop(0, 1, 2)
	for i := range w.servers {
		w.ok(os.MkdirAll(w.data(i)+"/damaged", 0o700))
		for name := range w.replicas(i) {
			w.ok(os.WriteFile(w.data(i)+"/damaged/"+name+".tie", []byte(`see "Replicas that differ"`), 0o600))
			if i == 0 {
				w.removeLost(name)
			}
		}
		if i == 0 {
			w.each("cluster", "resolve", "--from", w.data(i), "--keep", "%s")
		} else {
			w.each("cluster", "resolve", "--from", w.data(i), "--discard", "%s", "--i-accept-loss")
		}
	}
	w.start(0, 1, 2)
}

func (w *world) removeLost(engine string) {
	store := must(filelog.OpenStore(vfs.Default, w.data(0)+"/streams"))
	e := must(store.Open(engine, storage.Options{}))
	tx := e.Begin()
	for seq := range e.State().LastSeq {
		if m, _ := e.Load(seq + 1); string(m.Data) == lost {
			must(tx.Remove(m.Seq))
		}
	}
	w.ok(tx.Commit(e.Applied()))
	w.ok(e.Checkpoint())
	w.ok(e.Close())
	w.ok(store.Close())
}

// loseMemory restarts a majority once the logs, from which a memory bucket would be rebuilt, no longer have its start.
func (w *world) loseMemory() {
	w.cleat("kv", "del", "near", "--force") // Its log may stay short.
	w.hasNear = false
	js := must(jetstream.New(w.conn))
	for _, bucket := range []string{"b", "locks"} {
		for range 1100 {
			must(js.Publish(w.Context(), "$KV."+bucket+".filler", bytes.Repeat([]byte("x"), 4<<10)))
		}
	}
	for _, s := range w.servers[1:] {
		wait.For(w, "log compaction", func() error {
			text, err := s.Get("/raftz?acc=$G")
			if err == nil && uncompacted.MatchString(text) {
				err = errors.New(text)
			}
			return err
		})
	}
	w.stop(1, 2)
	w.start(1, 2)
}

var uncompacted = regexp.MustCompile(`"S-R3M-[^}]*"first_seq": ?11,`)
