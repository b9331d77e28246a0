package node

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/monitor"
)

// The official dashboards add up what all servers report.
func TestFollowersReportNoBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLimitedCluster(t, `accounts { A { jetstream: enabled, users: [{user: a, password: a}] }, $SYS { users: [{user: s, password: s}] } }`,
			nats.UserInfo("a", "a"))
		c.must(1, "$JS.API.STREAM.CREATE.S", `{"name":"S","num_replicas":3}`)
		c.must(1, "$JS.API.CONSUMER.CREATE.S.c", `{"stream_name":"S","config":{"durable_name":"c","ack_policy":"explicit"}}`)
		c.must(1, "S", "v")
		time.Sleep(time.Second)
		sys, _ := c.connect(1, nats.UserInfo("s", "s"))
		var pending uint64
		for i := 1; i <= 3; i++ {
			only := fmt.Sprintf(`{"server_name":"n%d","consumer":true}`, i)
			pending += request[struct{ Data monitor.Jsz }](t, sys, "$SYS.REQ.SERVER.PING.JSZ", only).Data.Accounts[0].Streams[0].Consumers[0].NumPending
			if stats := request[json.RawMessage](t, sys, "$SYS.REQ.SERVER.PING", only); strings.Contains(string(stats), `"current":false`) {
				t.Errorf("n%d calls a peer not current: %s", i, stats)
			}
			if urls := request[struct{ Data monitor.Varz }](t, sys, "$SYS.REQ.SERVER.PING.VARZ", only).Data.ConnectURLs; len(urls) != 3 {
				t.Errorf("n%d has the connect URLs %v", i, urls)
			}
		}
		if pending != 1 {
			t.Errorf("a backlog of 1 adds up to %d", pending)
		}
	})
}

func TestDefaultsThatFollowAStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLimitedCluster(t, "")
		c.must(1, "$JS.API.STREAM.CREATE.S", `{"name":"S","consumer_limits":{"max_ack_pending":7}}`)
		pull := request[api.ConsumerInfo](t, c.conns[1], "$JS.API.CONSUMER.CREATE.S.c", `{"stream_name":"S","config":{"durable_name":"c"}}`)
		if pull.Config.MaxAckPending != 7 {
			t.Errorf("max_ack_pending is %d", pull.Config.MaxAckPending)
		}
		c.must(1, "$JS.API.CONSUMER.CREATE.S.watcher", `{"stream_name":"S","config":{"deliver_subject":"d"}}`)

		const mirror = `{"name":"M","mirror":{"name":"S"},"mirror_direct":true,"pedantic":%v}`
		if code := c.ask(1, "$JS.API.STREAM.CREATE.M", fmt.Sprintf(mirror, true)); code != 10157 {
			t.Errorf("a pedantic mirror: error %d", code)
		}
		if m := request[api.StreamInfo](t, c.conns[1], "$JS.API.STREAM.CREATE.M", fmt.Sprintf(mirror, false)); m.Config.Mirror == nil || m.Config.MirrorDirect {
			t.Errorf("the mirror is %+v", m.Config)
		}
	})
}

func TestConsumersCountInTheirOwnTier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf, user := tieredAccount(t, jwt.JetStreamTieredLimits{
			"R1": {DiskStorage: 1 << 20, Streams: 1, Consumer: 2},
			"R3": {DiskStorage: 1 << 20, Streams: 1, Consumer: 1},
		})
		c := startLimitedCluster(t, conf, user)
		c.must(1, "$JS.API.STREAM.CREATE.S", `{"name":"S","num_replicas":3}`)
		for i, step := range []struct{ replicas, code int }{{1, 0}, {3, 0}, {3, 10026}, {1, 0}, {1, 10026}} {
			body := fmt.Sprintf(`{"stream_name":"S","config":{"durable_name":"c%d","ack_policy":"explicit","num_replicas":%d}}`, i, step.replicas)
			if code := c.ask(1+i%3, fmt.Sprint("$JS.API.CONSUMER.CREATE.S.c", i), body); code != step.code {
				t.Errorf("consumer %d: error %d, want %d", i, code, step.code)
			}
		}
		if tiers := request[api.AccountInfoResponse](t, c.conns[1], "$JS.API.INFO", "").Tiers; tiers["R1"].Consumers != 2 || tiers["R3"].Consumers != 1 {
			t.Errorf("the tiers are %+v", tiers)
		}
	})
}

// wantDelivery checks that what one connection publishes reaches another under the given subject.
func wantDelivery(t *testing.T, from *nats.Conn, sent string, to *nats.Conn, received string) {
	t.Helper()
	sub, err := to.SubscribeSync(received)
	if err == nil {
		time.Sleep(time.Second)
		err = from.Publish(sent, nil)
	}
	if err == nil {
		_, err = sub.NextMsg(time.Second)
	}
	if err != nil {
		t.Errorf("%s did not arrive as %s: %v", sent, received, err)
	}
}

func TestDefaultDomainInOperatorMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf, user := tieredAccount(t, nil)
		keys := regexp.MustCompile(`(?m)^A[A-Z2-7]{55}`).FindAllString(conf, -1)
		c := newTestCluster(t)
		c.start(1, conf+"\ndefault_js_domain { "+keys[1]+": edge }", 1)
		time.Sleep(time.Second)
		nc, _ := c.connect(1, user)
		wantDelivery(t, nc, "$JS.API.INFO", nc, "$JS.edge.API.INFO")
	})
}

func TestLeafAccountWithoutAUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.start(1, `http_port: 8222
			accounts { EDGE {} }
			leafnodes { listen: "10.0.0.1:7422", authorization { account: EDGE } }`, 1)
		c.start(2, `cluster { name: D, listen: "10.0.0.2:6222" }
			leafnodes { remotes: [{ url: "nats://10.0.0.1:7422" }] }`, 2)
		time.Sleep(5 * time.Second)
		c.expectPage(1, "/leafz", 200, `"account": "EDGE"`)
	})
}

// An account can use JetStream entirely through imports, including acknowledgements that ask for the next message.
func TestPullThroughImports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLimitedCluster(t, `accounts {
			JS { jetstream: enabled, exports: [{service: "$JS.API.>", response: stream}, {service: S}, {service: "$JS.ACK.>"}] }
			APP { users: [{user: a, password: a}], imports: [
				{service: {account: JS, subject: "$JS.API.>"}}, {service: {account: JS, subject: S}}, {service: {account: JS, subject: "$JS.ACK.>"}}] }
		}`, nats.UserInfo("a", "a"))
		c.must(1, "$JS.API.STREAM.CREATE.S", `{"name":"S","num_replicas":2}`)
		for i := 1; i <= 3; i++ {
			c.must(i, "S", "v")
		}
		for i, nc := range c.conns {
			c.must(i, fmt.Sprint("$JS.API.CONSUMER.CREATE.S.c", i), fmt.Sprintf(`{"stream_name":"S","config":{"durable_name":"c%d","ack_policy":"explicit"}}`, i))
			next := fmt.Sprint("$JS.API.CONSUMER.MSG.NEXT.S.c", i)
			for n, body := range []string{"1", "+NXT", "+NXT"} {
				m, err := nc.Request(next, []byte(body), 2*time.Second)
				if err != nil || m.Subject != "S" || m.Header != nil {
					t.Fatalf("n%d, message %d: %+v, %v", i, n, m, err)
				}
				if n == 1 {
					next = m.Reply
				}
			}
		}
	})
}
