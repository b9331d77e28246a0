package compat

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// TestDocumentedHiddenKey runs the configuration that docs/subject-permissions.md gives for hiding a key, as it is printed.
func TestDocumentedHiddenKey(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../docs/subject-permissions.md")
	must(t, err)
	block := regexp.MustCompile("(?s)```conf hidden\n(.*?)```").FindSubmatch(text)
	if block == nil {
		t.Fatal("docs/subject-permissions.md has no configuration that hides a key")
	}
	t.Run("hub", func(t *testing.T) {
		s := process.New(t, string(block[1]))
		testHiddenKey(t, s, s, "$JS.API.")
	})
	for name, prefix := range map[string]string{"empty domain": "$JS.API.", "name of the empty domain": "$JS.hub.API."} {
		t.Run(name, func(t *testing.T) {
			const empty = `default_js_domain { "$G": "" }`
			at := leafPort(t)
			hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at), empty) // It has no restricted user.
			edge := leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://%s"}]`, at), empty, "jetstream: false", string(block[1]))
			testHiddenKey(t, hub, edge, prefix)
		})
	}
}

// testHiddenKey keeps the bucket on hub, and connects its restricted user to s.
func testHiddenKey(t *testing.T, hub, s *process.Server, prefix string) {
	ctx := testContext(t)
	admin := hub.Connect(t, nats.UserInfo("admin", "pw"))
	app := s.Connect(t, nats.UserInfo("app", "pw"), nats.CustomInboxPrefix("_INBOX_app"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	js, err := jetstream.New(admin)
	must(t, err)
	const shop = `"name":"KV_shop","subjects":["$KV.shop.>"],"max_msgs_per_subject":5,"allow_direct":true,"allow_msg_schedules":true,"metadata":{"cleat.retain":"1h"}`
	_, err = admin.Request("$JS.API.STREAM.CREATE.KV_shop", []byte("{"+shop+"}"), wait)
	must(t, err)
	bucket, err := js.KeyValue(ctx, "shop")
	must(t, err)
	revision, err := bucket.Put(ctx, "secret", []byte(canary))
	must(t, err)
	_, err = js.CreateConsumer(ctx, "KV_shop", jetstream.ConsumerConfig{Durable: "theirs"})
	must(t, err)

	// The reply to a get of this key would be a request to create a mirror.
	eventually(t, "the bucket is reachable", func() bool {
		return succeeds(app, "$KV.shop.request", map[string]any{"name": "M", "mirror": map[string]string{"name": "KV_shop"}})
	})
	must(t, app.PublishRequest(prefix+"DIRECT.GET.KV_shop.$KV.shop.request", prefix+"STREAM.CREATE.M", nil))
	must(t, app.PublishRequest(prefix+"DIRECT.GET.KV_shop.$KV.shop.request", "$KV.shop.secret", nil))

	received := make(chan *nats.Msg, 1024)
	for _, subj := range []string{">", "$KV.shop.>", "_INBOX.>", "_INBOX_app.>", "_INBOX_app.push"} {
		_, err := app.ChanSubscribe(subj, received)
		must(t, err)
	}
	consumer := func(config string) string {
		return `{"stream_name":"KV_shop","config":{"ack_policy":"none","deliver_subject":"_INBOX_app.push"` + config + `}}`
	}
	for _, q := range [][2]string{
		{"DIRECT.GET.KV_shop.$KV.shop.secret", ""}, {"DIRECT.GET.KV_shop.$KV.shop.*", ""}, {"DIRECT.GET.KV_shop.>", ""},
		{"DIRECT.GET.KV_shop", `{"seq":1}`}, {"STREAM.MSG.GET.KV_shop", `{"seq":1}`},
		{"CONSUMER.CREATE.KV_shop", consumer("")}, {"CONSUMER.CREATE.KV_shop.c1", consumer("")},
		{"CONSUMER.CREATE.KV_shop.c2", consumer(`,"filter_subjects":["$KV.shop.secret","$KV.shop.x"]`)},
		{"CONSUMER.CREATE.KV_shop.c3.$KV.shop.>", consumer(`,"filter_subject":"$KV.shop.>"`)},
		{"CONSUMER.DURABLE.CREATE.KV_shop.c4", consumer(`,"durable_name":"c4"`)},
		{"CONSUMER.MSG.NEXT.KV_shop.theirs", "1"}, {"$JS.ACK.KV_shop.theirs.1.1.1.1.0", "+NXT"},
		{"CLEAT.RANGE.KV_shop.$KV.shop.>", `{"values":true}`}, {"CLEAT.AT.KV_shop.$KV.shop.>", `{"values":true}`},
		{"STREAM.SNAPSHOT.KV_shop", `{"deliver_subject":"_INBOX_app.backup"}`},
		{"STREAM.CREATE.M", `{"name":"M","mirror":{"name":"KV_shop"},"republish":{"dest":"_INBOX_app.>"}}`},
		{"STREAM.UPDATE.KV_shop", "{" + shop + `,"republish":{"src":"$KV.shop.>","dest":"_INBOX_app.>"}}`},
		{"STREAM.UPDATE.KV_shop", "{" + shop + `,"subject_transform":{"src":"$KV.shop.x","dest":"$KV.shop.secret"}}`},
		{"STREAM.UPDATE.KV_shop", "{" + shop + `,"max_msgs":1}`},
		{"$KV.shop.x", "1"}, {"$KV.shop.secret", "forged"}, {"CLEAT.DELETE.KV_shop.$KV.shop.>", ""},
		{"STREAM.MSG.DELETE.KV_shop", `{"seq":1}`}, {"STREAM.PURGE.KV_shop", ""}, {"STREAM.DELETE.KV_shop", ""},
		{"STREAM.RESTORE.KV_shop", `{"config":{` + shop + `}}`},
	} {
		subj := q[0]
		if !strings.HasPrefix(subj, "$") {
			subj = prefix + subj
		}
		must(t, app.PublishRequest(subj, "_INBOX_app.reply", []byte(q[1])))
		must(t, app.Flush())
		time.Sleep(20 * time.Millisecond) // A denied request has no reply to wait for.
		e, err := bucket.Get(ctx, "secret")
		if err != nil || e.Revision() != revision {
			t.Fatalf("%s has changed the key: %v", q, err)
		}
	}
	_, err = bucket.Put(ctx, "secret", []byte(canary))
	must(t, err)

	_, err = js.Stream(ctx, "M")
	wantErr(t, err, jetstream.ErrStreamNotFound)

	// The other keys remain usable.
	js, err = jetstream.New(app)
	must(t, err)
	own, err := js.KeyValue(ctx, "shop")
	must(t, err)
	_, err = own.Put(ctx, "cart.1", []byte("3"))
	must(t, err)
	_, err = own.Get(ctx, "cart.1")
	must(t, err)
	w, err := own.Watch(ctx, "cart.>")
	must(t, err)
	select {
	case e := <-w.Updates():
		equal(t, "watched value", string(e.Value()), "3")
	case <-time.After(wait):
		t.Error("the watch delivers nothing")
	}
	// The page says that the key's name is not hidden.
	info, err := app.Request("$JS.API.STREAM.INFO.KV_shop", []byte(`{"subjects_filter":">"}`), wait)
	must(t, err)
	equal(t, "the key is listed", bytes.Contains(info.Data, []byte("$KV.shop.secret")), true)

	for len(received) > 0 {
		m := <-received
		if m.Subject == "_INBOX_app.backup" || bytes.Contains(m.Data, []byte(canary)) ||
			bytes.Contains(m.Data, []byte(base64.StdEncoding.EncodeToString([]byte(canary)))) {
			t.Errorf("the user received %s %q", m.Subject, m.Data)
		}
	}
}

// A copy that the quota has paused reports its lag, whether or not its server has a replica of the origin.
func TestClusterPausedCopiesReportLag(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, `accounts { A { users: [{user: a, password: a}], jetstream { max_file: 1MB } } }`)
	ctx := testContext(t)
	js, err := jetstream.New(servers[0].Connect(t, nats.UserInfo("a", "a")))
	must(t, err)
	origin, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "O"})
	must(t, err)
	_, err = js.Publish(ctx, "O", make([]byte, 600_000))
	must(t, err)
	eventually(t, "every server has counted the message", func() bool {
		for _, s := range servers {
			other, err := jetstream.New(s.Connect(t, nats.UserInfo("a", "a")))
			must(t, err)
			var refused *jetstream.APIError
			if _, err := other.Publish(ctx, "O", make([]byte, 600_000)); !errors.As(err, &refused) {
				return false
			}
		}
		return true
	})
	remote := 0
	for i := range 6 {
		cfg := jetstream.StreamConfig{Name: fmt.Sprint("C", i), Mirror: &jetstream.StreamSource{Name: "O"}}
		if i >= 3 {
			cfg.Mirror, cfg.Sources = nil, []*jetstream.StreamSource{cfg.Mirror}
		}
		c, err := js.CreateStream(ctx, cfg)
		must(t, err)
		if c.CachedInfo().Cluster.Leader != origin.CachedInfo().Cluster.Leader {
			remote++
		}
		eventually(t, cfg.Name+" reports its lag", func() bool {
			info, err := c.Info(ctx)
			must(t, err)
			return info.State.Msgs == 0 && append(info.Sources, info.Mirror)[0].Lag == 1
		})
	}
	if remote == 0 {
		t.Error("all copies are on the origin's server")
	}
}
