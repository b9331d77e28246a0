package compat

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

func init() {
	setups = append(setups, setup{
		name:   "Encryption at rest",
		config: `jetstream { store_dir: "{{DIR}}/data", key: "a key that nobody guesses", cipher: aes }`,
		checks: `
			nobody  create b            = ok
			nobody  put b greeting hi   = ok
			nobody  get b greeting      = hi`,
	})
}

// The data can be read with the key that they were written with, or with the one that took its place, and not without, neither
// by the server nor in its files. A start with the wrong key does no harm. (nats-server starts then, without its streams.)
func TestSecurityEncryption(t *testing.T) {
	t.Parallel()
	t.Run("cleat", func(t *testing.T) { encryption(t, nil) })
	t.Run("nats-server", func(t *testing.T) { encryption(t, []string{reference(t)}) })
}

func encryption(t *testing.T, command []string) {
	dir := t.TempDir()
	keys := func(text string) { writeFile(t, dir, "keys.conf", text) }
	keys(``)
	server, err := process.OpenCommand(dir, "jetstream {\n store_dir: \""+dir+"/data\"\n include \"keys.conf\"\n}", command)
	must(t, err)
	defer server.Close()
	do := func(want, what string) {
		t.Helper()
		if got := actAs(server, nil, "nobody", strings.Fields(what)); got != want {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}
	restart := func(text string) error {
		must(t, server.Stop())
		keys(text)
		return server.Start()
	}
	do("ok", "create b")
	do("ok", "put b plain hunter2-plain")
	for _, k := range []string{
		`key: "the first key of this test"`,
		`key: "the second key of this test", prev_key: "the first key of this test", cipher: aes`,
		`encryption_key: "the second key of this test", cipher: aes`,
	} {
		must(t, restart(k))
		do("hunter2-plain", "get b plain")
		do("ok", "put b secret hunter2-secret")
	}
	must(t, server.Stop())
	if name := holding(t, filepath.Join(dir, "data"), "hunter2-secret"); name != "" {
		t.Errorf("%s has a value in plain", name)
	}
	for _, k := range []string{``, `key: "the first key of this test"`} {
		keys(k)
		err := server.Start()
		if command == nil {
			if err == nil {
				t.Fatalf("started with %q", k)
			}
			continue
		}
		must(t, err)
		do("none", "get b secret")
		must(t, server.Stop())
	}
	keys(`key: "the second key of this test", cipher: aes`)
	must(t, server.Start())
	do("hunter2-secret", "get b secret")
}

// holding returns a file that has the text in it.
func holding(t *testing.T, dir, text string) (name string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		if bytes.Contains(b, []byte(text)) {
			name = path
		}
		return err
	}))
	return name
}

// The servers of a cluster get a key, and later another one, one after the other, some of them killed on the way. What is stored
// stays, and so do the replicas.
func TestPromiseClusterKeysChange(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, "")
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	kv := func(s *process.Server) jetstream.KeyValue {
		t.Helper()
		nc, err := nats.Connect(s.URL())
		must(t, err)
		t.Cleanup(nc.Close)
		js, err := jetstream.New(nc)
		must(t, err)
		b, err := js.KeyValue(ctx, "b")
		if errors.Is(err, jetstream.ErrBucketNotFound) {
			b, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "b", Replicas: 3})
		}
		must(t, err)
		return b
	}
	written := 0
	use := func(s *process.Server) {
		t.Helper()
		b := kv(s)
		for range 20 {
			written++
			_, err := b.Put(ctx, fmt.Sprint("k", written), fmt.Appendf(nil, "hunter2 %d", written))
			must(t, err)
		}
		for i := 1; i <= written; i++ {
			e, err := b.Get(ctx, fmt.Sprint("k", i))
			must(t, err)
			if string(e.Value()) != fmt.Sprintf("hunter2 %d", i) {
				t.Fatalf("k%d is %q", i, e.Value())
			}
		}
	}
	use(servers[0])
	before := ""
	for _, keys := range []string{
		"key: \"the first key of this test\"\n",
		"key: \"the second key of this test\", prev_key: \"the first key of this test\"\n",
		"key: \"the second key of this test\"\n",
	} {
		for i, s := range servers {
			if i == 1 {
				s.Kill()
			} else {
				must(t, s.Stop())
			}
			file := filepath.Join(s.Dir, "server.conf")
			text, err := os.ReadFile(file)
			must(t, err)
			must(t, os.WriteFile(file, []byte(strings.Replace(string(text), "jetstream {\n"+before, "jetstream {\n"+keys, 1)), 0o600))
			must(t, s.Start())
			use(s)
		}
		before = keys
	}
	for _, s := range servers {
		must(t, s.Stop())
		if name := holding(t, filepath.Join(s.Dir, "data"), "hunter2"); name != "" {
			t.Errorf("%s has a value in plain", name)
		}
		if names, err := filepath.Glob(filepath.Join(s.Dir, "data", "damaged", "*")); len(names) > 0 || err != nil {
			t.Errorf("a replica was given up: %v, %v", names, err)
		}
	}
	// From what is left of one, the tools go on with its key.
	left := servers[2]
	if out, err := recoverFrom(t, left, "--i-accept-loss"); err == nil || !strings.Contains(out, "--key-file") {
		t.Errorf("without a key: %v\n%s", err, out)
	}
	if out, err := recoverFrom(t, left, "--i-accept-loss", "--config", filepath.Join(left.Dir, "server.conf")); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	must(t, left.Start())
	use(left)
}
