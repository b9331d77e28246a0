package compat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/process"
)

// consumeDurables writes a value, and receives it from a pull and a push consumer, which it creates or continues.
func consumeDurables(t *testing.T, js jetstream.JetStream, value string) {
	t.Helper()
	defer js.Conn().Close()
	ctx := testContext(t)
	pull, err := js.CreateConsumer(ctx, "KV_shop", jetstream.ConsumerConfig{Durable: "pull", FilterSubject: "$KV.shop.k"})
	must(t, err)
	legacy, err := js.Conn().JetStream()
	must(t, err)
	var push *nats.Subscription
	eventually(t, "the push consumer is free", func() bool {
		push, err = legacy.SubscribeSync("$KV.shop.k", nats.Durable("push"), nats.BindStream("KV_shop"))
		return err == nil
	})
	_, err = js.Publish(ctx, "$KV.shop.k", []byte(value))
	must(t, err)
	fetched, err := pull.Next(jetstream.FetchMaxWait(wait))
	must(t, err)
	equal(t, "the fetched value", string(fetched.Data()), value)
	must(t, fetched.DoubleAck(ctx))
	pushed, err := push.NextMsg(wait)
	must(t, err)
	equal(t, "the pushed value", string(pushed.Data), value)
	must(t, pushed.AckSync())
}

func TestSecurityRotationKeepsDurables(t *testing.T) {
	t.Parallel()
	const first = "{user: app, password: pw, kv: $SHOP}, "
	s := process.New(t, `SHOP: [{bucket: shop, allow: [read, write]}]
		authorization { users: [{user: admin, password: pw}, `+first+`{user: app2, password: pw, kv: [$SHOP]}
			{user: narrow, password: pw, kv: [$SHOP, {bucket: shop, keys: k, deny: read}]}] }`)
	as := func(user string) jetstream.JetStream { return connectJS(t, s, nats.UserInfo(user, "pw")) }
	openShop(t, as("admin"))
	consumeDurables(t, as("app"), "before")
	consumeDurables(t, as("app2"), "during")
	wantText(t, as("app2").DeleteConsumer(testContext(t), "KV_shop", "pull"), "belongs to another user")
	reconfigure(t, s, first, "")
	consumeDurables(t, as("app2"), "after")
	wantText(t, as("narrow").DeleteConsumer(testContext(t), "KV_shop", "pull"), "belongs to another user")
	must(t, as("app2").DeleteConsumer(testContext(t), "KV_shop", "pull"))
}

// The consumers of a user who may use all of a bucket's consumers have no owner.
func TestSecurityUnownedDurables(t *testing.T) {
	t.Parallel()
	const rights = `password: pw, kv: {bucket: shop, allow: [read, write]}, permissions: {publish: ["$JS.API.>", "$JS.ACK.>"]}}, `
	s := process.New(t, "kv { exclusive_grants: false }\n"+`authorization { users: [{user: app, `+rights+`{user: app2, `+rights+`{user: admin, password: pw}] }`)
	as := func(user string) jetstream.JetStream { return connectJS(t, s, nats.UserInfo(user, "pw")) }
	openShop(t, as("admin"))
	consumeDurables(t, as("app"), "before")
	consumeDurables(t, as("app2"), "during")
	reconfigure(t, s, "{user: app, "+rights, "")
	consumeDurables(t, as("app2"), "after")
	const warning = "durable consumers that have no owner"
	equal(t, "a warning after the rotation", strings.Contains(s.LogTail(20), warning), false)
	reconfigure(t, s, "kv { exclusive_grants: false }", "")
	eventually(t, "the log has the warning", func() bool { return strings.Contains(s.LogTail(20), warning) })
}

func TestSecurityNamelessUserKeepsDurables(t *testing.T) {
	t.Parallel()
	d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount)}
	s := process.New(t, calloutConfig(d.issuer.public, ""))
	d.serve(s.Connect(t, nats.UserInfo("auth", "auth")), func(q question) []byte {
		return d.sign(q, d.user(q, "A", func(u *jwt.UserClaims) {
			u.Name = ""
			u.Tags.Add("cleat.kv:allow:" + q.ConnectOptions.Password + ":*")
		}), "", nil)
	})
	openShop(t, connectJS(t, s, nats.UserInfo("admin", "admin+write")))
	for i := range 2 {
		consumeDurables(t, connectJS(t, s, nats.UserInfo("app", "read+write")), fmt.Sprint(i))
	}
	for user, actions := range map[string]string{"app": "read", "other": "read+write"} {
		_, err := connectJS(t, s, nats.UserInfo(user, actions)).Consumer(testContext(t), "KV_shop", "pull")
		wantText(t, err, "belongs to another user")
	}
}

func TestSecurityEncryptedCalloutNeedsItsSigner(t *testing.T) {
	t.Parallel()
	issuer := newKey(t, nkeys.PrefixByteAccount)
	d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount), users: issuer, box: newKey(t, nkeys.PrefixByteCurve)}
	s := process.New(t, calloutConfig(issuer.public, "xkey: "+d.box.public))
	d.serve(s.Connect(t, nats.UserInfo("auth", "auth")), func(q question) []byte {
		sealed, err := d.box.Seal(d.admit(q, "A"), q.Server.XKey)
		must(t, err)
		return sealed
	})
	_, err := tryConnect(t, s, nats.UserInfo("app", "pw"))
	wantErr(t, err, nats.ErrAuthorization)
}

func TestSecurityDenialTagIgnoresCase(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	a, ctx := o.account("a"), testContext(t)
	s := process.New(t, o.config(fmt.Sprintf("resolver { type: full, dir: %q }", t.TempDir()), a))
	revision, err := openShop(t, connectJS(t, s, a.user("admin", nil)...)).PutString(ctx, "DB.Password", "hidden")
	must(t, err)
	js := connectJS(t, s, a.user("app", func(u *jwt.UserClaims) {
		u.Tags.Add("cleat.kv:allow:read+write:*", "cleat.kv:deny:read+write:SHOP:DB.>")
	})...)
	kv, err := js.KeyValue(ctx, "shop")
	must(t, err)
	keys, err := kv.Keys(ctx)
	must(t, err)
	equal(t, "keys", fmt.Sprint(keys), "[secret]")
	_, err = kv.GetRevision(ctx, "DB.Password", revision)
	wantText(t, err, "may not read")
	wantText(t, kv.Delete(ctx, "DB.Password"), "may not write")
	page, err := js.Conn().Request("$JS.API.CLEAT.RANGE.KV_shop.$KV.shop.>", nil, wait)
	must(t, err)
	if text := string(page.Data); strings.Contains(text, "Password") || !strings.Contains(text, "secret") {
		t.Errorf("the range is %s", text)
	}
}

func TestSecurityReloadReportsWhatOutlivesGrants(t *testing.T) {
	t.Parallel()
	s := process.New(t, `authorization { users: [{user: admin, password: pw}
		{user: app, password: pw, kv: [{bucket: cache, allow: [read, admin]}, {bucket: shop, allow: read}]}] }`)
	openShop(t, connectJS(t, s, nats.UserInfo("admin", "pw")))
	js, ctx := connectJS(t, s, nats.UserInfo("app", "pw")), testContext(t)
	_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "cache", Mirror: &jetstream.StreamSource{Name: "shop"}})
	must(t, err)
	_, err = js.CreateConsumer(ctx, "KV_shop", jetstream.ConsumerConfig{Durable: "indexer"})
	must(t, err)
	reconfigure(t, s, "allow: read}]", `allow: read}, {bucket: shop, keys: secret, deny: read}], permissions: {publish: "$KV.>"}`)
	for _, text := range []string{"bucket cache copies keys of bucket shop", "indexer", `user "app" has grants, so its permission to publish to ["$KV.>"]`} {
		eventually(t, "the log has "+text, func() bool { return strings.Contains(s.LogTail(20), text) })
	}
}

func TestSecurityStreamPurgeNamesItsWriter(t *testing.T) {
	t.Parallel()
	s, ctx := process.New(t, grantedUsers), testContext(t)
	_, err := connectJS(t, s, nats.UserInfo("admin", "pw")).CreateKeyValue(ctx, jetstream.KeyValueConfig{
		Bucket: "shop", History: 5, Metadata: map[string]string{"cleat.audit": "true"},
	})
	must(t, err)
	js := connectJS(t, s, nats.UserInfo("whole", "pw"))
	kv, err := js.KeyValue(ctx, "shop")
	must(t, err)
	st, err := js.Stream(ctx, "KV_shop")
	must(t, err)
	key := jetstream.WithPurgeSubject("$KV.shop.k")
	for _, bound := range []uint64{0, 1000} {
		revision, err := kv.PutString(ctx, "k", "x")
		must(t, err)
		w, err := kv.Watch(ctx, "k", jetstream.UpdatesOnly())
		must(t, err)
		must(t, st.Purge(ctx, key, jetstream.WithPurgeSequence(revision)))
		_, err = kv.Get(ctx, "k")
		must(t, err)
		must(t, st.Purge(ctx, key, jetstream.WithPurgeSequence(bound)))
		marker, err := st.GetLastMsgForSubject(ctx, "$KV.shop.k")
		must(t, err)
		equal(t, "the marker names the user", strings.Contains(marker.Header.Get("Cleat-Writer"), `"whole"`), true)
		equal(t, "the watcher's event", (<-w.Updates()).Operation(), jetstream.KeyValuePurge)
		_, err = st.GetMsg(ctx, revision)
		wantErr(t, err, jetstream.ErrMsgNotFound)
	}
	must(t, kv.PurgeDeletes(ctx, jetstream.DeleteMarkersOlderThan(-1)))
	_, err = st.GetLastMsgForSubject(ctx, "$KV.shop.k")
	wantErr(t, err, jetstream.ErrMsgNotFound)
}

func TestSecurityChangedGrantsEndOpenBatch(t *testing.T) {
	t.Parallel()
	s := process.New(t, grantedUsers)
	_, err := connectJS(t, s, nats.UserInfo("admin", "pw")).CreateStream(testContext(t), jetstream.StreamConfig{
		Name: "KV_shop", Subjects: []string{"$KV.shop.>"}, AllowAtomicPublish: true,
	})
	must(t, err)
	x := grantsTrial{Context: testContext(t), js: connectJS(t, s, nats.UserInfo("prefix", "pw"))}
	_, err = x.send("$KV.shop.cart.1", "x", "Nats-Batch-Id", "b", "Nats-Batch-Sequence", "1")
	must(t, err)
	reconfigure(t, s, `"cart.>"`, `"cart.2"`)
	_, err = x.send("$KV.shop.cart.2", "x", "Nats-Batch-Id", "b", "Nats-Batch-Sequence", "2", "Nats-Batch-Commit", "1")
	wantText(t, err, "incomplete")
}
