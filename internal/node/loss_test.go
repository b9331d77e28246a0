package node

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/monitor"
)

// ask avoids nats.Conn.Request, whose pooled timers must not pass from one bubble to the next.
func ask(t *testing.T, nc *nats.Conn, subject, body string) (*nats.Msg, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	return nc.RequestWithContext(ctx, subject, []byte(body))
}

func request[T any](t *testing.T, nc *nats.Conn, subject, body string) (reply T) {
	t.Helper()
	m, err := ask(t, nc, subject, body)
	if err == nil {
		err = json.Unmarshal(m.Data, &reply)
	}
	if err != nil {
		t.Fatalf("%s: %v", subject, err)
	}
	return reply
}

func TestUnavailableBucketIsNeverEmptyOrNew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const conf = "jetstream { store_dir: /data }\naccounts { $SYS { users: [{user: sys, password: x}] } }"
		c, ctx := newTestCluster(t), t.Context()
		for i := 1; i <= 3; i++ {
			c.start(i, conf, 1, 2, 3)
		}
		time.Sleep(10 * time.Second)
		nc, js := c.connect(1)
		cfg := jetstream.KeyValueConfig{Bucket: "b", Placement: &jetstream.Placement{Tags: []string{"n2"}}}
		b, err := js.CreateKeyValue(ctx, cfg)
		if err == nil {
			_, err = b.Put(ctx, "k", []byte("v"))
		}
		if err != nil {
			t.Fatal(err)
		}
		check := func(lost bool) {
			t.Helper()
			list := request[api.StreamListResponse](t, nc, "$JS.API.STREAM.LIST", "")
			if len(list.Streams) != 0 || len(list.Missing) != 1 || len(list.Unavailable) != 1 || (list.Offline["KV_b"] != "") != lost {
				t.Errorf("list: %+v", list)
			}
			if _, err := js.CreateKeyValue(ctx, cfg); err == nil || strings.Contains(err.Error(), "it is lost") != lost {
				t.Errorf("create: %v", err)
			}
		}
		c.stop(2)
		time.Sleep(time.Second)
		check(false)

		delete(c.disks, 2)
		c.start(2, conf, 1, 2, 3)
		time.Sleep(10 * time.Second)
		check(true)
		if _, err := js.KeyValue(ctx, "b"); err == nil || !strings.Contains(err.Error(), "cleat kv del b --force") {
			t.Errorf("info: %v", err)
		}
		if _, err := b.Put(ctx, "k", []byte("v")); err == nil || !strings.Contains(err.Error(), "it is lost") {
			t.Errorf("put: %v", err)
		}
		sys, _ := c.connect(2, nats.UserInfo("sys", "x"))
		if h := request[struct{ Data monitor.Healthz }](t, sys, "$SYS.REQ.SERVER.PING.HEALTHZ", `{"server_name":"n2"}`); h.Data.Status != "ok" {
			t.Errorf("healthz: %+v", h.Data)
		}

		began := time.Now()
		if err := js.DeleteKeyValue(ctx, "b"); err != nil || time.Since(began) > time.Second {
			t.Fatalf("delete: %v after %s", err, time.Since(began))
		}
		if _, err := js.CreateKeyValue(ctx, cfg); err != nil {
			t.Error(err)
		}
	})
}

func TestStreamsOfUnconfiguredAccountsAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf := func(account string) string {
			return "jetstream { store_dir: /data }\naccounts { $SYS { users: [{user: sys, password: x}] }, " +
				account + " { jetstream: enabled, users: [{user: app, password: x}] } }"
		}
		c := newTestCluster(t)
		c.start(1, conf("OLD"), 1)
		time.Sleep(20 * time.Second)
		_, js := c.connect(1, nats.UserInfo("app", "x"))
		if _, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b"}); err != nil {
			t.Fatal(err)
		}
		c.stop(1)
		c.start(1, conf("NEW"), 1)
		time.Sleep(10 * time.Second)
		sys, _ := c.connect(1, nats.UserInfo("sys", "x"))
		jsz := request[struct{ Data monitor.Jsz }](t, sys, "$SYS.REQ.SERVER.PING.JSZ", "")
		if got := jsz.Data.Unconfigured; len(got) != 1 || len(got["OLD"]) != 1 || strings.Count(c.logged(), "account=OLD streams=[KV_b]") != 1 {
			t.Errorf("reported: %v", got)
		}
	})
}
