package node

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func TestServerWithoutJetStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const accounts = `
			accounts {
				APP { jetstream: enabled, users: [
					{user: app, password: x}
					{user: limited, password: x, permissions: {publish: {deny: "secret.>"}}}
				] }
				OTHER { jetstream: enabled, users: [{user: other, password: x}] }
			}`
		c, ctx := newTestCluster(t), t.Context()
		for i := 1; i <= 3; i++ {
			c.start(i, "jetstream { store_dir: /data, domain: hub }"+accounts, 1, 2, 3)
		}
		c.start(4, accounts, 1) // It learns of the others from n1.
		time.Sleep(10 * time.Second)
		nc, js := c.connect(4, nats.UserInfo("app", "x"))

		b, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "b", Replicas: 3, History: 10})
		if err != nil {
			t.Fatal(err)
		}
		watcher, err := b.WatchAll(ctx, jetstream.UpdatesOnly())
		if err != nil {
			t.Fatal(err)
		}
		if rev, err := b.Create(ctx, "k", []byte("v")); err != nil || rev != 1 {
			t.Fatalf("create: revision %d, %v", rev, err)
		}
		if e := <-watcher.Updates(); e == nil || string(e.Value()) != "v" {
			t.Fatalf("watch: %v", e)
		}
		if err := watcher.Stop(); err != nil {
			t.Fatal(err)
		}

		// Core messages arrive from every server, and a put elsewhere is not stored a second time.
		news, err := nc.SubscribeSync(">")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		for i := 1; i <= 3; i++ {
			other, otherJS := c.connect(i, nats.UserInfo("app", "x"))
			if _, err := otherJS.AccountInfo(ctx); err != nil { // It is gathered from all peers.
				t.Fatal(err)
			}
			if err := other.Publish("$KV.b.k", []byte("w")); err != nil {
				t.Fatal(err)
			}
			soon, cancel := context.WithTimeout(ctx, time.Second)
			for {
				m, err := news.NextMsgWithContext(soon)
				if err != nil {
					t.Fatalf("no message from n%d: %v", i, err)
				}
				if m.Subject == "$KV.b.k" {
					break
				}
			}
			cancel()
			other.Close()
		}
		if err := news.Unsubscribe(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if e, err := b.Get(ctx, "k"); err != nil || e.Revision() != 4 {
			t.Fatalf("get after four puts: %v, %v", e, err)
		}

		for _, subject := range []string{"$KV.none.k", "$JS.API.DIRECT.GET.KV_none.$KV.none.k"} {
			if _, err := ask(t, nc, subject, ""); !errors.Is(err, nats.ErrNoResponders) {
				t.Errorf("%s: %v", subject, err)
			}
		}
		domain, err := jetstream.NewWithDomain(nc, "hub")
		if err == nil {
			_, err = domain.KeyValue(ctx, "b")
		}
		if err != nil {
			t.Errorf("by the domain: %v", err)
		}
		_, foreign := c.connect(4, nats.UserInfo("other", "x"))
		if _, err := foreign.KeyValue(ctx, "b"); !errors.Is(err, jetstream.ErrBucketNotFound) {
			t.Errorf("from another account: %v", err)
		}
		_, limited := c.connect(4, nats.UserInfo("limited", "x"))
		_, err = limited.CreateStream(ctx, jetstream.StreamConfig{
			Name: "leak", Subjects: []string{"leak.>"}, RePublish: &jetstream.RePublish{Source: "leak.>", Destination: "secret.>"},
		})
		if err == nil || !strings.Contains(err.Error(), "permissions violation") {
			t.Errorf("the user's permissions were not checked: %v", err)
		}

		// Any server may be the gateway.
		for i := 1; i <= 3; i++ {
			c.stop(i)
			time.Sleep(3 * time.Second)
			if _, err := b.Put(ctx, "k", []byte("later")); err != nil {
				t.Fatalf("put without n%d: %v", i, err)
			}
			c.start(i, "jetstream { store_dir: /data, domain: hub }"+accounts, 1, 2, 3)
			time.Sleep(10 * time.Second)
		}
	})
}
