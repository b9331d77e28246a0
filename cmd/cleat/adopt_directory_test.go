package main

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// TestAdoptDirectory migrates from the directory of a stopped nats-server without modifying it. When the old server is
// restarted on that directory, a rollback copies the later writes back.
func TestAdoptDirectory(t *testing.T) {
	k := newKilling(t, 1)
	ctx := t.Context()
	old, err := k.from.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "B", History: 3})
	if err != nil {
		t.Fatal(err)
	}
	for n := range 9 {
		if _, err := old.PutString(ctx, fmt.Sprint("k", n%2), fmt.Sprint(n)); err != nil {
			t.Fatal(err)
		}
	}
	was := dumpStream(t, k.from, "KV_B", true)
	if err := k.old[0].Stop(); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(k.old[0].Dir, "data")
	before := digest(t, dir)
	for _, sub := range []string{"check", "switch --force", "switch --force"} {
		args := append(strings.Fields("adopt "+sub+" --no-context --nats-server"), referenceCommand(t)[0], "--from-dir", dir, "--server", k.new.URL())
		cmd := adoptCLI(t, "", "", "")
		cmd.Args = append(cmd.Args[:1], args...)
		cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", sub, err, out)
		}
		if left, err := os.ReadDir(strings.TrimPrefix(cmd.Env[len(cmd.Env)-1], "TMPDIR=")); err != nil || len(left) > 0 {
			t.Errorf("%s left %v %v", sub, left, err)
		}
	}
	if diff := differing(was, dumpStream(t, k.to, "KV_B", true)); diff != "" {
		t.Errorf("was (-) and is (+)\n%s", diff)
	}
	if digest(t, dir) != before {
		t.Error("the directory was written to")
	}
	if _, err := k.to.Publish(ctx, "$KV.B.new", nil); err != nil {
		t.Fatal(err)
	}
	if err := k.old[0].Start(); err != nil {
		t.Fatal(err)
	}
	k.reconnected()
	runAdopt(t, nil, "back", k.old.URL(), k.new.URL(), "--force")
	if e, err := old.Get(ctx, "new"); err != nil || e.Revision() != 10 {
		t.Errorf("%v %v", e, err)
	}
}

// TestAdoptDirectories migrates from the directories of a cluster whose servers were all killed. Each directory must be
// given with its server's name.
func TestAdoptDirectories(t *testing.T) {
	t.Parallel()
	k := &killing{t: t, old: openSide(t, 3, referenceCommand(t)), new: openSide(t, 1, []string{"cleat", "server"})}
	k.from, k.to = k.connect(k.old), k.connect(k.new)
	ctx := t.Context()
	was := make(map[string]string)
	for name, replicas := range map[string]int{"KV_ONE": 1, "KV_ALL": 3} {
		create := func() (jetstream.KeyValue, error) {
			return k.from.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name[len("KV_"):], History: 3, Replicas: replicas})
		}
		b, err := create()
		for deadline := time.Now().Add(startTimeout); err != nil && time.Now().Before(deadline); b, err = create() {
			time.Sleep(50 * time.Millisecond) // The cluster's leader may not know all its servers yet.
		}
		if err != nil {
			t.Fatal(err)
		}
		for n := range 50 {
			if _, err := b.PutString(ctx, fmt.Sprint("k", n%7), fmt.Sprint(n)); err != nil {
				t.Fatal(err)
			}
		}
		was[name] = dumpStream(t, k.from, name, true)
	}
	one, err := k.from.Stream(ctx, "KV_ONE")
	if err != nil {
		t.Fatal(err)
	}
	var own, swapped []string
	before := ""
	for i, s := range k.old {
		s.Kill()
		dir := filepath.Join(s.Dir, "data")
		own, before = append(own, fmt.Sprintf("--from-dir=n%d=%s", i, dir)), before+digest(t, dir)
		swapped = append(swapped, fmt.Sprintf("--from-dir=n%d=%s", (i+1)%3, dir))
	}
	run := func(sub string, dirs []string) (string, error) {
		cmd := adoptCLI(t, "", "", "")
		args := append(strings.Fields("adopt "+sub+" --no-context --nats-server"), referenceCommand(t)[0], "--server", k.new.URL())
		cmd.Args = append(append(cmd.Args[:1], args...), dirs...)
		cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	if out, err := run("switch --force", swapped); err == nil || !strings.Contains(out, "KV_ONE was on "+one.CachedInfo().Cluster.Leader) {
		t.Errorf("with the names of other servers: %v\n%s", err, out)
	}
	if out, err := run("switch --force", own); err == nil || !strings.Contains(out, "one replica of each stream: --replicas 1") {
		t.Errorf("three replicas on one server: %v\n%s", err, out)
	}
	if out, err := run("switch --force --replicas 1", own); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	after := ""
	for _, s := range k.old {
		after += digest(t, filepath.Join(s.Dir, "data"))
	}
	if after != before {
		t.Error("the directories were written to")
	}
	for name, dump := range was {
		if diff := differing(dump, dumpStream(t, k.to, name, true)); diff != "" {
			t.Errorf("%s was (-) and is (+)\n%s", name, diff)
		}
	}
	if out, err := run("finish --force", own); err != nil || !strings.Contains(out, "Finished the migration of 2 streams") {
		t.Errorf("finish: %v\n%s", err, out)
	}
}

// digest summarizes a directory's contents, so that a test can detect changes.
func digest(t *testing.T, dir string) string {
	t.Helper()
	sum := sha256.New()
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		fmt.Fprintf(sum, "%s %x\n", path, sha256.Sum256(b))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return string(sum.Sum(nil))
}
