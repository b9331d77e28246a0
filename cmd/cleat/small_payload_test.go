package main

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

func TestUploadsRespectASmallMaxPayload(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	server, err := embedded.Start(embedded.WithConfig("max_payload: 16KB"))
	check(err)
	defer server.Close()
	old := startNATS(t, 1)
	from, js := connectTo(t, old), connectTo(t, server.URL())
	bucket, err := from.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
	check(err)
	value := make([]byte, 8<<10)
	for i := range 40 {
		rand.Read(value)
		_, err = bucket.Put(t.Context(), fmt.Sprint(i), value)
		check(err)
	}
	if out, err := adoptCLI(t, "switch", old, server.URL(), "--force").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	client, dir := kvclient.Client{Session: &cli.Session{Conn: &cli.Conn{Conn: js.Conn()}, JS: js}}, filepath.Join(t.TempDir(), "saved")
	_, err = client.Backup(t.Context(), "B", dir)
	check(err)
	check(js.DeleteKeyValue(t.Context(), "B"))
	_, err = client.Restore(t.Context(), dir, kvclient.RestoreOptions{})
	check(err)
	entries, err := client.Entries(t.Context(), "B", ">", false)
	check(err)
	if len(entries) != 40 || !bytes.Equal(entries["39"].Value(), value) {
		t.Errorf("%d keys were restored, or the last one differs", len(entries))
	}
}
