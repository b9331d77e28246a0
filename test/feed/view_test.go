//go:build unix

package feed

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func TestViewDownloadsAValueOnce(t *testing.T) {
	t.Parallel()
	c, ctx := process.Start(t, process.Options{Servers: 3, Profile: process.Bare, Extra: defaults}), t.Context()
	js, client, config := connect(t, c.URLs(2)), connect(t, c.URLs(0)), bucketOn("b", "")
	config.Replicas = 3
	create(t, js, config)
	kv, want := must(js.KeyValue(ctx, "b")), values{"web.large": strings.Repeat("x", 200_000), "web.deleted": "x", "web.purged.k": "x"}
	for key, value := range want {
		must(kv.PutString(ctx, key, value))
	}
	view := must(must(cleatkv.Open(ctx, client, "b")).View(ctx, "web.>"))
	defer view.Close()
	before := client.Conn().Stats().InBytes

	check(kv.Delete(ctx, "web.deleted"))
	awaitCompaction(t, js, "web.deleted")
	check(must(js.Stream(ctx, "KV_b")).Purge(ctx, jetstream.WithPurgeSubject("$KV.b.web.purged.*")))
	want = values{"web.large": want["web.large"]}
	awaitView(t, view, want)
	c.Servers[0].Kill()
	want["web.new"] = "x"
	wait.For(t, "a put", func() error {
		short, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		_, err := kv.PutString(short, "web.new", "x")
		return err
	})
	awaitView(t, view, want)
	if n := client.Conn().Stats().InBytes - before; n >= 200_000 {
		t.Errorf("the view received %d bytes", n)
	}
}

func TestViewFollowsItsGrants(t *testing.T) {
	t.Parallel()
	ctx, readable := t.Context(), `bucket: b, keys: "a.>"`
	c := process.Start(t, process.Options{Servers: 1, Profile: process.Bare, Write: func(_ int, s *process.Server, _ []string) string {
		return fmt.Sprintf("listen: %q\nhttp: %q\njetstream { store_dir: %q }\nno_auth_user: admin\n"+
			"authorization { users: [{ user: admin, password: p }, { user: app, password: p, kv: [{ %s, allow: [read] }] }] }\n", s.Addr, s.HTTP, s.Data(), readable)
	}})
	grant := func(text string) {
		readable = text
		check(c.Configure(0))
		check(c.Servers[0].Signal(syscall.SIGHUP))
	}
	js := connect(t, c.URLs(0))
	create(t, js, bucketOn("b", ""))
	for _, key := range []string{"a.kept", "a.gone", "b.kept", "b.gone"} {
		must(js.Publish(ctx, "$KV.b."+key, []byte("x")))
	}
	app := connect(t, c.URLs(0), nats.UserInfo("app", "p"))
	view := must(must(cleatkv.Open(ctx, app, "b")).View(ctx, ">"))
	defer view.Close()
	raw := must(app.Conn().SubscribeSync(nats.NewInbox()))
	must(app.CreatePushConsumer(ctx, "KV_b", jetstream.ConsumerConfig{DeliverSubject: raw.Subject, FilterSubject: "$KV.b.>",
		AckPolicy: jetstream.AckNonePolicy, Metadata: map[string]string{"cleat.removals": "revisions"}}))

	check(must(js.Stream(ctx, "KV_b")).Purge(ctx, jetstream.WithPurgeSubject("$KV.b.*.gone")))
	awaitView(t, view, values{"a.kept": "x"})
	for body := ""; !strings.Contains(body, "a.gone"); {
		if body = string(must(raw.NextMsg(wait.Timeout)).Data); strings.Contains(body, "b.gone") {
			t.Fatalf("the feed names a key that the user may not read: %s", body)
		}
	}
	grant(`bucket: b, keys: "b.>"`)
	awaitView(t, view, values{"b.kept": "x"})
	grant(`bucket: b, keys: ">"`)
	awaitView(t, view, values{"a.kept": "x", "b.kept": "x"})
	grant(`bucket: other`)
	wait.True(t, "the denial", func() bool { return errors.Is(view.Err(), cleatkv.ErrDenied) })
}
