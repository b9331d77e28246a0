package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// copierUsers is a configuration in which app has the given grants besides those on its own buckets.
func copierUsers(grants string) string {
	own := ""
	for _, bucket := range []string{"copy", "mirror", "second", "later", "narrow", "given", "new"} {
		own += "{bucket: " + bucket + ", allow: [read, write, admin]}\n"
	}
	return storing + fmt.Sprintf(`no_auth_user: admin
		authorization { users: [{user: admin, password: pw}, {user: reader, password: pw, kv: [{bucket: "*", allow: read}, {bucket: shop, deny: read}]}
		{user: app, password: pw, permissions: {publish: "$JS.API.>", subscribe: "_INBOX.>"}, kv: [%s
			%s]}] }`, grants, own)
}

func TestUserWhoLostAnOriginCannotReadItsOwnCopy(t *testing.T) {
	const whole, part = "{bucket: shop, allow: read}", `{bucket: shop, keys: "open.>", allow: read}`
	onHandWritten(t, copierUsers(whole), func(t *testing.T, c *testCluster, admin jetstream.JetStream) {
		ctx := t.Context()
		login := func(user string) jetstream.JetStream {
			_, js := c.connect(2, nats.UserInfo(user, "pw"))
			return js
		}
		from := func(bucket string) []*jetstream.StreamSource { return []*jetstream.StreamSource{{Name: bucket}} }
		regrant := func(grants string) {
			for i := 1; i <= 3; i++ {
				c.stop(i)
				c.start(i, copierUsers(grants), 1, 2, 3)
				time.Sleep(10 * time.Second)
			}
			_, admin = c.connect(1)
		}
		// expect reads the newest message of streams in each way.
		expect := func(user string, refused bool, streams ...string) {
			t.Helper()
			nc := login(user).Conn()
			for _, name := range streams {
				for request, body := range map[string]string{
					"STREAM.MSG.GET.": `{"last_by_subj":">"}`, "DIRECT.GET.": `{"last_by_subj":">"}`, "STREAM.INFO.": `{"subjects_filter":">"}`,
					"CONSUMER.CREATE.": fmt.Sprintf(`{"stream_name":%q,"config":{"ack_policy":"none"}}`, name),
				} {
					m, err := nc.Request("$JS.API."+request+name, []byte(body), time.Second)
					if err != nil {
						t.Fatal(request, name, err)
					}
					reply := fmt.Sprint(m.Header, string(m.Data))
					if strings.Contains(reply, "bucket shop that it may no longer read") != refused || !refused && strings.Contains(reply, `"error"`) {
						t.Errorf("%s: %s%s: %s", user, request, name, reply)
					}
				}
			}
		}
		declare(t, admin, jetstream.KeyValueConfig{Bucket: "shop"})
		declare(t, admin, jetstream.KeyValueConfig{Bucket: "given", Sources: from("shop")})
		app := login("app")
		for _, cfg := range []jetstream.KeyValueConfig{
			{Bucket: "copy", Sources: from("shop")}, {Bucket: "mirror", Mirror: from("shop")[0]}, {Bucket: "second", Sources: from("copy")},
			{Bucket: "later"}, {Bucket: "later", Sources: from("shop")}, {Bucket: "given", Sources: from("shop"), History: 2},
			{Bucket: "narrow", Mirror: &jetstream.StreamSource{Name: "shop", FilterSubject: "$KV.shop.open.>"}},
		} {
			declare(t, app, cfg)
		}
		if _, err := app.CreateStream(ctx, jetstream.StreamConfig{Name: "plain", Sources: from("KV_shop"), AllowDirect: true}); err != nil {
			t.Fatal(err)
		}
		declare(t, admin, jetstream.KeyValueConfig{Bucket: "copy", Sources: from("shop"), History: 2})

		regrant(part)
		if _, err := admin.Publish(ctx, "$KV.shop.open.k", nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		own := []string{"KV_copy", "KV_mirror", "KV_second", "KV_later", "plain"}
		expect("app", true, own...)
		expect("app", false, "KV_given", "KV_narrow")
		expect("reader", false, "KV_copy", "KV_second")

		app = login("app")
		_, errDetach := app.UpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "later"})
		_, errCopy := app.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "new", Sources: from("copy")})
		for what, err := range map[string]error{"detach": errDetach, "copy": errCopy, "delete the origin of": app.DeleteKeyValue(ctx, "copy")} {
			if err == nil {
				t.Errorf("the user could %s its copy", what)
			}
		}
		if _, err := declare(t, app, jetstream.KeyValueConfig{Bucket: "later", Sources: from("shop")}).Put(ctx, "own", nil); err != nil {
			t.Error(err)
		}
		declare(t, admin, jetstream.KeyValueConfig{Bucket: "later"})
		expect("app", false, "KV_later")

		regrant(whole)
		expect("app", false, own...)
	})
}

func TestLostOriginClosesTheCopyThroughAServerWithoutJetStream(t *testing.T) {
	const whole = "{bucket: shop, allow: read}"
	onHandWritten(t, copierUsers(whole), func(t *testing.T, c *testCluster, admin jetstream.JetStream) {
		declare(t, admin, jetstream.KeyValueConfig{Bucket: "shop"})
		_, app := c.connect(2, nats.UserInfo("app", "pw"))
		declare(t, app, jetstream.KeyValueConfig{Bucket: "copy", Sources: []*jetstream.StreamSource{{Name: "shop"}}})
		if _, err := admin.Publish(t.Context(), "$KV.shop.k", []byte("secret")); err != nil {
			t.Fatal(err)
		}
		for _, grants := range []string{whole, ""} {
			c.start(4, strings.TrimPrefix(copierUsers(grants), storing), 1, 2, 3)
			time.Sleep(10 * time.Second)
			for user, refused := range map[string]bool{"app": grants == "", "reader": false} {
				nc, _ := c.connect(4, nats.UserInfo(user, "pw"))
				for form, body := range map[string]string{".$KV.copy.k": "", "": `{"last_by_subj":"$KV.copy.k"}`} {
					m, err := nc.Request("$JS.API.DIRECT.GET.KV_copy"+form, []byte(body), time.Second)
					if err != nil {
						t.Fatal(user, err)
					}
					if (string(m.Data) != "secret") != refused || strings.Contains(m.Header.Get("Description"), "may no longer read") != refused {
						t.Errorf("%s, with the grants %q: %v %q", user, grants, m.Header, m.Data)
					}
				}
			}
			c.stop(4)
		}
	})
}
