package node

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

func TestRemovedServerSendsClientsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		for i := 1; i <= 4; i++ {
			c.start(i, monitored+"accounts { $SYS { users: [{user: admin, password: pw}] } }", 1, 2, 3, 4)
		}
		time.Sleep(10 * time.Second)
		admin, _ := c.connect(4, nats.UserInfo("admin", "pw"))
		idle, _ := c.connect(4)
		if _, err := idle.SubscribeSync("events"); err != nil {
			t.Fatal(err)
		}
		reply, err := admin.Request("$JS.API.SERVER.REMOVE", []byte(`{"peer":"n4"}`), 10*time.Second)
		if err != nil || !strings.Contains(string(reply.Data), `"success":true`) {
			t.Fatal(reply, err)
		}
		time.Sleep(5 * time.Second)
		if idle.IsConnected() || !admin.IsConnected() {
			t.Errorf("the application is %v, and the operator %v", idle.Status(), admin.Status())
		}
		for range 2 {
			nc, err := nats.Connect("nats://10.0.0.4:4222,nats://10.0.0.1:4222", nats.DontRandomize(), nats.SetCustomDialer(dialer{c.wires}))
			if err != nil || nc.ConnectedServerName() != "n1" {
				t.Errorf("a new client is on %q: %v", nc.ConnectedServerName(), err)
			}
			nc.Close()
			c.expectPage(4, readiness, 503, "was removed")
			c.stop(4)
			c.start(4, monitored, 1, 2, 3, 4)
			time.Sleep(10 * time.Second)
		}
	})
}
