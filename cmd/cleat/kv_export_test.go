//go:build unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestExportFollowsDeletesButNotAPurge(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.check(os.WriteFile(filepath.Join(s.dir, "a.json"), []byte("old"), 0o600))
	s.start("out", "kv", "export", "B", "--file", "a.json", "--watch")
	s.start("allowed", "kv", "export", "B", "--file", "b.json", "--watch", "--allow-empty")
	s.await("out", "keeping a.json unchanged: no key matches >")
	s.put("k", "first")
	s.await("a.json", "first")
	s.check(s.kv.Delete(t.Context(), "k"))
	s.await("a.json", "{}")
	s.put("k", "second")
	s.await("a.json", "second")
	s.await("b.json", "second")
	stream, err := s.js.Stream(t.Context(), "KV_B")
	s.check(err)
	s.check(stream.Purge(t.Context()))
	s.await("out", "since keys were purged")
	s.await("b.json", "{}")
	s.await("a.json", "second")
}

func TestExportFollowsAnExpiry(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{TTL: time.Second})
	s.start("out", "kv", "export", "B", "--file", "a.json", "--watch", "--debounce", "0s")
	s.until(func() bool {
		s.put("member", "up")
		return strings.Contains(s.file("a.json"), "up")
	}, func() string { return s.file("out") })
	s.await("a.json", "{}")
}

func TestExportRetriesAFailedCheckAndAHungReload(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("k", "v")
	s.start("out", "kv", "export", "B", "--file", "a.json", "--watch", "--check", failsOnce+"true",
		"--exec-timeout", "1s", "--exec", "test -e hung || { touch hung; sleep 600; }; echo reloaded")
	for _, text := range []string{"the check failed", "timed out after 1s", "reloaded"} {
		s.await("out", text)
	}
}

// A transaction needs room for the old and the new values, but single writes only for one value more.
func TestImportIntoANearlyFullAccount(t *testing.T) {
	s := newStageWith(t, "accounts { A { jetstream { max_file: 100000 }, users: [{user: a, password: a}] } }\nno_auth_user: a", jetstream.KeyValueConfig{})
	for i, c := range []struct {
		size, code int
		says       string
	}{{7000, 0, "10 new"}, {7001, 0, "not atomic"}, {12000, 1, "nothing was changed"}} {
		var text strings.Builder
		for key := range 10 {
			fmt.Fprintf(&text, "K%d=%0*d\n", key, c.size, i)
		}
		s.check(os.WriteFile(filepath.Join(s.dir, "a.env"), []byte(text.String()), 0o600))
		s.exits(s.start("out", "kv", "import", "B", "a.env", "--force", "--timeout", "1m"), c.code)
		s.await("out", c.says)
	}
}

func TestImportIntoNATSServerWritesOnlyItsKeys(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	url := startNATS(t, 1)
	bucket, err := connectTo(t, url).CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
	s.check(err)
	for _, text := range []string{"A=1\nB=1", "A=1\nB=2"} {
		s.check(os.WriteFile(filepath.Join(s.dir, "a.env"), []byte(text), 0o600))
		s.exits(s.start("out", "kv", "import", "B", "a.env", "--force", "--timeout", "1m", "-s", url), 0)
	}
	e, err := bucket.Get(t.Context(), "B")
	s.check(err)
	if e.Revision() != 3 || strings.Contains(s.file("out"), "not atomic") {
		t.Errorf("revision %d after\n%s", e.Revision(), s.file("out"))
	}
}

func TestNestedFileWithPartialGrants(t *testing.T) {
	s := newStageWith(t, `no_auth_user: admin
authorization { users: [{user: admin, password: pw}, {user: db, password: pw, kv: [
	{bucket: B, keys: "app.db.>", allow: [read, write]}, {bucket: B, keys: "app._shape", allow: [read]}]}] }`, jetstream.KeyValueConfig{})
	for name, text := range map[string]string{"app.yaml": "{name: x, db: {v: 1}}", "db.yaml": "v: text"} {
		s.check(os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
	}
	const limited = " --user db --password pw"
	words := func(command string) []string { return strings.Fields("kv " + command + " --timeout 1m") }
	s.exits(s.start("out", words("import B app.yaml --prefix app --nested --force")...), 0)
	s.exits(s.start("out", words("export B --prefix app --nested --file whole.json")...), 0)
	s.start("whole", words("export B --prefix app --nested --watch --file whole.json"+limited)...)
	s.start("part", words("export B --prefix app --nested --watch --file part.json"+limited)...)
	s.await("whole", "keeping whole.json unchanged")
	s.await("part", "lacks keys that its shape names")

	s.exits(s.start("out", words("import B db.yaml --prefix app.db --nested --force"+limited)...), 0)
	s.await("out", "cannot change app._shape")
	s.await("part.json", "text") // A host that never had the hidden key keeps following.
}
