package compat

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// roles is the configuration that docs/subject-permissions.md gives for readers, writers and watchers.
func roles(t *testing.T) string {
	text, err := os.ReadFile("../docs/subject-permissions.md")
	must(t, err)
	block := regexp.MustCompile("(?s)```conf roles\n(.*?)```").FindSubmatch(text)
	if block == nil {
		t.Fatal("docs/subject-permissions.md has no configuration of roles")
	}
	return string(block[1])
}

// Whoever has exactly the permissions that the documentation names can do what it says, and meets no refusal on the
// way, with the official client; and no more than that.
func TestDocumentedRoles(t *testing.T) {
	t.Parallel()
	t.Run("cleat", func(t *testing.T) { testRoles(t, nil) })
	t.Run("nats-server", func(t *testing.T) { testRoles(t, []string{reference(t)}) })
}

func testRoles(t *testing.T, command []string) {
	s, err := process.OpenCommand(t.TempDir(), roles(t), command)
	must(t, err)
	defer s.Close()
	ctx := testContext(t)
	open := func(user string) (jetstream.KeyValue, func() []string) {
		var mu sync.Mutex
		var refusals []string
		nc := s.Connect(t, nats.UserInfo(user, "pw"), nats.CustomInboxPrefix("_INBOX_"+user), nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			mu.Lock()
			refusals = append(refusals, err.Error())
			mu.Unlock()
		}))
		js, err := jetstream.New(nc)
		must(t, err)
		if user == "admin" {
			_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "shop", History: 5, LimitMarkerTTL: time.Minute})
			must(t, err)
		}
		kv, err := js.KeyValue(ctx, "shop")
		must(t, err)
		return kv, func() []string {
			_ = nc.Flush()
			time.Sleep(20 * time.Millisecond) // The handler runs on a goroutine of its own.
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(refusals)
		}
	}
	admin, _ := open("admin")
	_, err = admin.Put(ctx, "fruit.apple", []byte("1"))
	must(t, err)

	reader, refused := open("reader")
	e, err := reader.Get(ctx, "fruit.apple")
	must(t, err)
	_, err = reader.GetRevision(ctx, "fruit.apple", e.Revision())
	must(t, err)
	_, err = reader.Status(ctx)
	must(t, err)
	if r := refused(); len(r) > 0 {
		t.Errorf("the reader was refused: %v", r)
	}
	notAllowed(t, "reader", func(ctx context.Context) error { _, err := reader.Put(ctx, "fruit.apple", nil); return err })
	notAllowed(t, "reader", func(ctx context.Context) error { return reader.Delete(ctx, "fruit.apple") })
	notAllowed(t, "reader", func(ctx context.Context) error { _, err := reader.WatchAll(ctx); return err })

	writer, refused := open("writer")
	_, err = writer.Put(ctx, "cart.1", []byte("x"))
	must(t, err)
	rev, err := writer.Create(ctx, "cart.2", []byte("x"))
	must(t, err)
	_, err = writer.Update(ctx, "cart.2", []byte("y"), rev)
	must(t, err)
	must(t, writer.Delete(ctx, "cart.2"))
	_, err = writer.Create(ctx, "cart.2", []byte("again"))
	must(t, err)
	must(t, writer.Purge(ctx, "cart.2"))
	_, err = writer.Get(ctx, "cart.1")
	must(t, err)
	if r := refused(); len(r) > 0 {
		t.Errorf("the writer was refused: %v", r)
	}
	notAllowed(t, "writer", func(ctx context.Context) error { _, err := writer.Put(ctx, "fruit.apple", nil); return err })
	notAllowed(t, "writer", func(ctx context.Context) error { _, err := writer.Get(ctx, "fruit.apple"); return err })
	notAllowed(t, "writer", func(ctx context.Context) error { _, err := writer.Put(ctx, "cart", nil); return err })

	watcher, refused := open("watcher")
	keys, err := watcher.Keys(ctx)
	must(t, err)
	slices.Sort(keys)
	equal(t, "keys", fmt.Sprint(keys), "[cart.1 fruit.apple]")
	history, err := watcher.History(ctx, "cart.2")
	must(t, err)
	equal(t, "history", len(history) > 0, true)
	for _, pattern := range []string{">", "fruit.*", "fruit.apple"} {
		w, err := watcher.Watch(ctx, pattern)
		must(t, err)
		for e := range w.Updates() {
			if e == nil {
				break
			}
		}
		_, err = admin.Put(ctx, "fruit.apple", []byte("2"))
		must(t, err)
		select {
		case e := <-w.Updates():
			equal(t, "what comes", string(e.Value()), "2")
		case <-time.After(wait):
			t.Fatalf("nothing comes to the watcher of %s; refused: %v", pattern, refused())
		}
		must(t, w.Stop())
	}
	// So much that the server asks whether the watcher keeps up.
	value := make([]byte, 64<<10)
	for i := range 160 {
		_, err := admin.Put(ctx, fmt.Sprintf("large.%d", i), value)
		must(t, err)
	}
	w, err := watcher.Watch(ctx, "large.*")
	must(t, err)
	for n := 0; ; n++ {
		select {
		case e = <-w.Updates():
		case <-time.After(wait):
			t.Fatalf("the watch stalls after %d entries; refused: %v", n, refused())
		}
		if e == nil {
			equal(t, "entries", n, 160)
			break
		}
	}
	must(t, w.Stop())
	if r := refused(); len(r) > 0 {
		t.Errorf("the watcher was refused: %v", r)
	}
	notAllowed(t, "watcher", func(ctx context.Context) error { _, err := watcher.Put(ctx, "fruit.apple", nil); return err })
}

// notAllowed makes sure that the server does not do it. That it says nothing, but for an error line, is how nats-server
// refuses, too.
func notAllowed(t *testing.T, who string, fn func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	if err := fn(ctx); !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, nats.ErrTimeout) && !errors.Is(err, nats.ErrPermissionViolation) {
		t.Errorf("the %s is not stopped: %v", who, err)
	}
}

// The JavaScript client asks for the same things by other subjects.
func TestDocumentedRolesJS(t *testing.T) {
	t.Parallel()
	node, err := exec.LookPath("node")
	if err != nil {
		needs(t, "node", "install Node.js 20 or later")
	}
	if _, err := os.Stat("js/node_modules"); err != nil {
		needs(t, "compat/js/node_modules", "run: make deps")
	}
	s := process.New(t, roles(t))
	js, err := jetstream.New(s.Connect(t, nats.UserInfo("admin", "pw")))
	must(t, err)
	_, err = js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "shop", History: 5})
	must(t, err)
	cmd := exec.Command(node, "roles.js", s.Addr)
	cmd.Dir = "js"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s\n%s", err, out, strings.Join(strings.SplitAfter(s.LogTail(20), "\n"), ""))
	}
}
