package node

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/monitor/system"
)

// The findings of a cluster check name every bucket of the account, so a user with grants gets none.
func TestCheckIsRefusedToUsersWithGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.checker = func(system.Ask) (func(string, []byte) (any, error), error) {
			return func(string, []byte) (any, error) { return "bucket hidden is offline", nil }, nil
		}
		c.start(1, monitored+`authorization { users: [{user: admin, password: pw}
			{user: app, password: pw, permissions: {publish: "$SYS.REQ.>"}, kv: [{bucket: b, allow: read}]}] }`, 1)
		time.Sleep(10 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		for user, refused := range map[string]bool{"admin": false, "app": true} {
			nc, _ := c.connect(1, nats.UserInfo(user, "pw"))
			reply, err := nc.RequestWithContext(ctx, monitor.CheckSubject, []byte("{}"))
			if err != nil {
				t.Fatal(err)
			}
			if text := string(reply.Data); strings.Contains(text, `"code":403`) != refused || strings.Contains(text, "hidden") == refused {
				t.Errorf("%s received %s", user, text)
			}
		}
	})
}
