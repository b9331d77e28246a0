package kvclient_test

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/test/wait"
)

func TestPutIfChangedIgnoresStaleViews(t *testing.T) {
	ctx := t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	server, err := embedded.Start()
	must(nil, err)
	defer func() { must(nil, server.Close()) }()
	nc, err := nats.Connect(server.URL())
	must(nil, err)
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(wait.Timeout))
	must(nil, err)
	c := kvclient.Client{Session: &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: js, Timeout: wait.Timeout}}
	expect := func(bucket string, written bool) {
		t.Helper()
		w, err := c.Writable(ctx, bucket)
		must(nil, err)
		if _, err := w.PutIfChanged(ctx, "k", []byte("old"), bytes.Equal); (err == nil) != written || err != nil && !errors.Is(err, kvclient.ErrUnchanged) {
			t.Errorf("a put to %s: %v", bucket, err)
		}
	}
	config := jetstream.KeyValueConfig{Bucket: "B", LimitMarkerTTL: time.Second, Metadata: map[string]string{"cleat.reads": "stale"}}
	must(js.CreateKeyValue(ctx, config))
	direct, err := nc.SubscribeSync("$JS.API.DIRECT.GET.>")
	must(nil, err)
	expect("B", true)
	expect("B", false)
	if n, _, _ := direct.Pending(); n > 0 {
		t.Error("the comparison used a direct get, which any replica may answer")
	}
	must(js.Publish(ctx, "$KV.B.k", []byte("old"), jetstream.WithMsgTTL(time.Hour)))
	expect("B", true)

	// The mirror stops when its origin is recreated.
	mirror, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "M", Mirror: &jetstream.StreamSource{Name: "B"}})
	must(nil, err)
	wait.True(t, "the copy", func() bool {
		status, err := mirror.Status(ctx)
		return err == nil && status.Values() > 0
	})
	must(nil, js.DeleteKeyValue(ctx, "B"))
	must(js.CreateKeyValue(ctx, config))
	expect("M", true)
	expect("M", false)
}
