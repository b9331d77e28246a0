package embedded_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
)

func Example() {
	server, err := embedded.Start()
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	nc, err := nats.Connect(server.URL())
	if err != nil {
		log.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		log.Fatal(err)
	}
	kv, err := js.CreateKeyValue(context.Background(), jetstream.KeyValueConfig{Bucket: "cart"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(kv.PutString(context.Background(), "apples", "3"))
	// Output: 1 <nil>
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestOptions(t *testing.T) {
	dir, scratch := t.TempDir(), t.TempDir()
	t.Setenv("TMPDIR", scratch)
	for want := uint64(1); want <= 2; want++ {
		server := must(embedded.Start(embedded.WithDir(dir), embedded.WithConfig("authorization { token: secret }")))
		if !strings.HasPrefix(server.URL(), "nats://127.0.0.1:") {
			t.Errorf("the URL is %s", server.URL())
		}
		if _, err := nats.Connect(server.URL()); err == nil {
			t.Error("connected without the token")
		}
		if _, err := embedded.Start(embedded.WithDir(dir)); err == nil {
			t.Error("two servers share a directory")
		}
		nc := must(nats.Connect(server.URL(), nats.Token("secret")))
		kv := must(must(jetstream.New(nc)).CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b"}))
		if got := must(kv.PutString(t.Context(), "k", "v")); got != want {
			t.Errorf("revision %d, want %d", got, want)
		}
		nc.Close()
		for range 2 {
			if err := server.Close(); err != nil {
				t.Error(err)
			}
		}
	}
	if _, err := embedded.Start(embedded.WithConfig("prot: 1")); err == nil || !strings.Contains(err.Error(), "prot") {
		t.Errorf("a misspelled setting gives %v", err)
	}
	if left := must(os.ReadDir(scratch)); len(left) > 0 {
		t.Errorf("temporary files remain: %v", left)
	}
}

// A backup holds a snapshot of the engine while it waits for its subscriber.
func TestCloseDuringBackup(t *testing.T) {
	server := must(embedded.Start())
	nc := must(nats.Connect(server.URL()))
	defer nc.Close()
	js := must(jetstream.New(nc))
	kv := must(js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b", Metadata: map[string]string{"cleat.storage": "rocksdb"}}))
	must(kv.PutString(t.Context(), "k", "v"))
	must(nc.RequestWithContext(t.Context(), "$JS.API.STREAM.SNAPSHOT.KV_b", []byte(`{"deliver_subject":"nobody"}`)))
	if err := server.Close(); err != nil {
		t.Error(err)
	}
}
