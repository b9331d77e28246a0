package compat

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// stubbornWatcher creates an ordered consumer, but ignores gaps and subscribes again after a reconnect, so it receives
// whatever the server sends.
func stubbornWatcher(t *testing.T, creator, nc *nats.Conn, prefix, inbox, bucket string) *nats.Subscription {
	t.Helper()
	sub, err := nc.SubscribeSync(inbox)
	must(t, err)
	must(t, nc.Flush())
	name := nats.NewInbox()[len(nats.InboxPrefix):]
	body := fmt.Sprintf(`{"stream_name":"KV_%s","config":{"deliver_subject":%q,"filter_subject":"$KV.%[1]s.>","deliver_policy":"new",
		"ack_policy":"none","max_deliver":1,"flow_control":true,"idle_heartbeat":60000000000,"inactive_threshold":60000000000}}`, bucket, inbox)
	eventually(t, "the watcher is created", func() bool {
		_, err := creator.Request(fmt.Sprintf("%s.CONSUMER.CREATE.KV_%s.%s.$KV.%[2]s.>", prefix, bucket, name), []byte(body), time.Second)
		return err == nil
	})
	return sub
}

// receives reports whether a value arrives within a time.
func receives(sub *nats.Subscription, value string, within time.Duration) bool {
	for {
		m, err := sub.NextMsg(within)
		if err != nil || string(m.Data) == value {
			return err == nil
		}
	}
}

func TestSecurityWatchEndsWithItsPermission(t *testing.T) {
	t.Parallel()
	const (
		all   = `permissions: {publish: ">"}`
		other = `"$JS.API.CONSUMER.CREATE.KV_kept.*.$KV.kept.>"`
		role  = `permissions: {publish: ["$JS.API.CONSUMER.INFO.>", "$JS.FC.>", "$JS.ACK.>", ` + other
	)
	users := func(rights string) string {
		return "authorization { users: [{user: admin, password: pw}, {user: app, password: pw, " + rights + "}] }"
	}
	// A topology returns the server of the buckets, that of the user, and the user's API prefix.
	type topology func(t *testing.T, rights string) (store, front *process.Server, prefix string)
	single := func(t *testing.T, rights string) (_, _ *process.Server, _ string) {
		s := process.New(t, users(rights))
		return s, s, "$JS.API"
	}
	cluster := func(t *testing.T, rights string) (_, _ *process.Server, _ string) {
		servers := process.NewCluster(t, 3, users(rights))
		return servers[0], servers[1], "$JS.API"
	}
	leaf := func(t *testing.T, rights string) (_, _ *process.Server, _ string) {
		at := leafPort(t)
		return leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at), users("")),
			leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats://admin:pw@%s"}]`, at), users(rights)), "$JS.hub.API"
	}
	imported := func(t *testing.T, rights string) (_, _ *process.Server, _ string) {
		s := process.New(t, `accounts {
			A { jetstream: enabled, users: [{user: admin, password: pw}], exports: [{service: "$JS.API.>"}, {stream: "to.>"}] }
			B { users: [{user: app, password: pw, `+rights+`}]
			    imports: [{service: {account: A, subject: "$JS.API.>"}, to: "A.API.>"}, {stream: {account: A, subject: "to.>"}}] } }`)
		return s, s, "A.API"
	}
	for name, c := range map[string]struct {
		in            topology
		before, after string
	}{
		"unrestricted":      {single, "allowed_connection_types: [STANDARD]", "permissions: {publish: " + other + "}"},
		"denied":            {single, all, `permissions: {publish: {deny: "$JS.API.CONSUMER.CREATE.KV_lost.>"}}`},
		"only the creation": {single, role + `, "$JS.API.CONSUMER.CREATE.KV_lost.*.$KV.lost.>"]}`, role + "]}"},
		"other keys":        {single, all, role + `, "$JS.API.CONSUMER.CREATE.KV_lost.*.$KV.lost.a.>"]}`},
		"from grants":       {single, `kv: [{bucket: "*", allow: read}]`, role + "]}"},
		"to grants":         {single, all, all + `, kv: [{bucket: kept, allow: read}]`},
		"cluster":           {cluster, all, role + "]}"},
		"leaf":              {leaf, all, `permissions: {publish: "$JS.hub.API.CONSUMER.CREATE.KV_kept.>"}`},
		"denied on a leaf":  {leaf, all, `permissions: {publish: {deny: "$JS.hub.API.CONSUMER.CREATE.KV_lost.>"}}`},
		"import":            {imported, all, `permissions: {publish: "A.API.CONSUMER.CREATE.KV_kept.>"}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store, front, prefix := c.in(t, c.before)
			admin := connectJS(t, store, nats.UserInfo("admin", "pw"))
			app, err := nats.Connect(front.URL(), nats.UserInfo("app", "pw"), nats.ReconnectWait(20*time.Millisecond),
				nats.IgnoreDiscoveredServers(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
			must(t, err)
			defer app.Close()
			subs := make(map[string]*nats.Subscription)
			put := func(bucket, value string) {
				_, err := admin.Publish(testContext(t), "$KV."+bucket+".k", []byte(value))
				must(t, err)
			}
			arrives := func(bucket, value string) {
				eventually(t, value+" arrives", func() bool {
					put(bucket, value)
					return receives(subs[bucket], value, 200*time.Millisecond)
				})
			}
			for _, bucket := range []string{"lost", "kept"} {
				eventually(t, "the bucket is created", func() bool {
					_, err := admin.CreateKeyValue(attemptContext(t), jetstream.KeyValueConfig{Bucket: bucket})
					return err == nil
				})
				inbox := "to." + bucket
				if name == "from grants" {
					inbox = nats.NewInbox()
				}
				subs[bucket] = stubbornWatcher(t, app, app, prefix, inbox, bucket)
				arrives(bucket, "early")
			}
			reconfigure(t, front, c.before, c.after)
			if name != "to grants" {
				eventually(t, "the client reconnects", func() bool { return app.Stats().Reconnects == 1 && app.Flush() == nil })
			}
			for range 2 {
				arrives("kept", "late")
				put("lost", "secret")
				if receives(subs["lost"], "secret", 300*time.Millisecond) {
					t.Fatal("the watch has outlived its permission")
				}
			}
		})
	}
}

// A narrower permission disturbs neither consumers that were set up for a user, nor its connections without a watch.
func TestSecurityNarrowingSparesOtherUses(t *testing.T) {
	t.Parallel()
	const before, after = `"$JS.API.CONSUMER.CREATE.KV_own.>", "orders.>"`, `"$JS.API.CONSUMER.INFO.KV_own.d"`
	s := process.New(t, `authorization { users: [{user: admin, password: pw}
		{user: app, password: pw, permissions: {publish: [`+before+`]}}
		{user: other, password: pw, permissions: {publish: ["$JS.>", "billing.>"]}}] }`)
	admin := connectJS(t, s, nats.UserInfo("admin", "pw"))
	ctx := testContext(t)
	for _, bucket := range []string{"own", "shared"} {
		_, err := admin.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: bucket})
		must(t, err)
	}
	idle, other := s.Connect(t, nats.UserInfo("app", "pw")), s.Connect(t, nats.UserInfo("other", "pw"))
	watch := stubbornWatcher(t, other, other, "$JS.API", nats.NewInbox(), "own")
	_, err := admin.Publish(ctx, "$KV.own.k", []byte("early"))
	must(t, err)
	equal(t, "the first value arrives", receives(watch, "early", wait), true)
	reconfigure(t, s, before, after)
	reconfigure(t, s, `, "billing.>"`, "")

	app := s.Connect(t, nats.UserInfo("app", "pw"))
	provided := stubbornWatcher(t, admin.Conn(), app, "$JS.API", nats.NewInbox(), "shared")
	durable, err := app.SubscribeSync("work")
	must(t, err)
	_, err = admin.CreatePushConsumer(ctx, "KV_own", jetstream.ConsumerConfig{Durable: "d", DeliverSubject: "work"})
	must(t, err)
	closed, err := app.SubscribeSync("closed")
	must(t, errors.Join(err, app.Flush()))
	_, err = admin.CreatePushConsumer(ctx, "KV_own", jetstream.ConsumerConfig{Durable: "e", DeliverSubject: "closed"})
	must(t, err)
	for _, bucket := range []string{"own", "shared"} {
		_, err = admin.Publish(ctx, "$KV."+bucket+".k", []byte("late"))
		must(t, err)
	}
	for name, sub := range map[string]*nats.Subscription{"provided": provided, "durable": durable, "unaffected": watch} {
		equal(t, "the "+name+" consumer delivers", receives(sub, "late", wait), true)
	}
	equal(t, "a durable consumer that the user cannot use delivers", receives(closed, "late", 300*time.Millisecond), false)
	for _, nc := range []*nats.Conn{idle, other} {
		must(t, nc.Flush())
		equal(t, "reconnects", nc.Stats().Reconnects, 0)
	}
}
