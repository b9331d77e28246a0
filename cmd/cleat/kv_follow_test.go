//go:build unix

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

func TestWatchExec(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("app.a", "0")
	s.start("out", "kv", "watch", "B", "app.>", "--exec", `echo "run $CLEAT_BUCKET $CLEAT_REVISION"; exit 1`)
	s.await("out", "run B 1\n")
	for range 50 {
		_, err := s.js.PublishAsync("$KV.B.app.a", nil)
		s.check(err)
	}
	s.await("out", "run B 51\n")
	if runs := strings.Count(s.file("out"), "run B"); runs > 10 {
		t.Errorf("%d runs for one burst", runs)
	}
	s.check(s.server.Close())
	s.startServer()
	s.await("out", "watching B > app.> again")
	s.check(s.kv.Delete(t.Context(), "app.a"))
	s.await("out", "run B 52\n")
	if strings.Count(s.file("out"), "run B 51\n") != 1 {
		t.Errorf("the outage counted as a change:\n%s", s.file("out"))
	}
}

func TestExportWatch(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.start("out", "kv", "export", "B", "app.>", "--file", "app.json", "--watch", "--debounce", "0s")
	s.await("app.json", "{}")
	s.check(os.Chmod(filepath.Join(s.dir, "app.json"), 0o640))

	const keys, rounds = 40, 30
	client := kvclient.Client{Session: &cli.Session{Conn: &cli.Conn{Conn: s.js.Conn()}, JS: s.js, Timeout: s.js.Options().DefaultTimeout}}
	written := make(chan error, 1)
	go func() {
		var err error
		for round := 1; round <= rounds && err == nil; round++ {
			var text strings.Builder
			for key := range keys {
				fmt.Fprintf(&text, "put app.%d r%d\n", key, round)
			}
			steps, _ := kvclient.ParseTransaction([]byte(text.String() + "put outside 1"))
			_, err = client.Transact(t.Context(), "B", steps)
		}
		written <- err
	}()
	s.until(func() bool {
		var values map[string]string
		s.check(json.Unmarshal([]byte(s.file("app.json")), &values))
		for _, value := range values {
			if len(values) != keys || value != values["app.0"] {
				t.Fatalf("half a transaction: %v", values)
			}
		}
		return values["app.0"] == fmt.Sprint("r", rounds)
	}, func() string { return s.file("out") })
	s.check(<-written)

	good := s.file("app.json")
	s.check(s.server.Close())
	s.await("out", "cannot watch")
	if s.file("app.json") != good {
		t.Errorf("the file changed during the outage: %s", s.file("app.json"))
	}
	s.startServer()
	s.put("app.new", "after")
	s.await("app.json", "after")
	if info, err := os.Stat(filepath.Join(s.dir, "app.json")); err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("the file's mode was not kept: %v, %v", info, err)
	}
}

func TestWatchFollowsARecreatedBucket(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("old", "1")
	s.start("out", "kv", "watch", "B")
	s.await("out", "B > old")
	s.check(s.server.Close())
	s.startServer()
	s.put("resumed", "2")
	s.await("out", "B > resumed")

	s.check(s.js.DeleteKeyValue(t.Context(), "B"))
	_, err := s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
	s.check(err)
	for _, key := range []string{"first", "second", "third"} {
		s.put(key, "new")
	}
	s.await("out", "B > third")
	if out := s.file("out"); strings.Count(out, "B > old") != 1 || !strings.Contains(out, "restored or recreated") || !strings.Contains(out, "B > first") {
		t.Error(out)
	}
}
