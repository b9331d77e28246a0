package compat

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// Deliveries that began before a reload show nothing that the user's own copy takes from a lost origin afterwards.
func TestSecurityLostOriginEndsDeliveriesOfCopy(t *testing.T) {
	t.Parallel()
	s, ctx := process.New(t, `authorization { users: [{user: admin, password: pw}
		{user: app, password: pw, permissions: {publish: ["changes.>", "pushed"], subscribe: ["changes.>", "pushed", "_INBOX.>"]},
			kv: [{bucket: cache, allow: [read, write, admin]}, {bucket: shop, allow: read}]}] }`), testContext(t)
	admin, app := connectJS(t, s, nats.UserInfo("admin", "pw")), connectJS(t, s, nats.UserInfo("app", "pw"))
	shop, err := admin.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "shop"})
	must(t, err)
	cache, err := app.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "cache", Sources: []*jetstream.StreamSource{{Name: "shop"}},
		RePublish: &jetstream.RePublish{Source: ">", Destination: "changes.>"}})
	must(t, err)
	received := make(chan *nats.Msg, 16)
	for _, subject := range []string{"changes.>", "pushed"} {
		_, err := app.Conn().ChanSubscribe(subject, received)
		must(t, err)
	}
	_, err = app.CreatePushConsumer(ctx, "KV_cache", jetstream.ConsumerConfig{Durable: "d", DeliverSubject: "pushed", AckPolicy: jetstream.AckNonePolicy})
	must(t, err)
	w, err := cache.WatchAll(ctx, jetstream.UpdatesOnly())
	must(t, err)
	_, err = shop.PutString(ctx, "k", "before")
	must(t, err)
	eventually(t, "the value arrives in every way", func() bool { return len(received) == 2 && len(w.Updates()) == 1 })

	reconfigure(t, s, ", {bucket: shop, allow: read}", "")
	eventually(t, "the get is refused", func() bool { _, err := cache.Get(ctx, "k"); return err != nil })
	_, err = shop.PutString(ctx, "k", "after")
	must(t, err)
	copied, err := admin.KeyValue(ctx, "cache")
	must(t, err)
	eventually(t, "the copy continues", func() bool { e, err := copied.Get(ctx, "k"); return err == nil && string(e.Value()) == "after" })
	time.Sleep(300 * time.Millisecond)
	must(t, app.Conn().Flush())
	equal(t, "messages", len(received), 2)
	equal(t, "updates", len(w.Updates()), 1)
}
