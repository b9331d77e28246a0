//go:build unix

package main_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

func TestEveryDeniedGetExitsWithPermissionCode(t *testing.T) {
	t.Parallel()
	s := process.New(t, `authorization { users: [
  {user: admin, password: pw}
  {user: app, password: pw, kv: [{bucket: shop, keys: "cart.>", allow: [read]}]}
]}
no_auth_user: admin`)
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	admin, app := tool{t, exe, "nats://" + s.Addr}, tool{t, exe, "nats://app:pw@" + s.Addr}
	admin.expect(0, nil, "kv", "add", "shop")
	admin.expect(0, nil, "kv", "put", "shop", "cart.a", "1")
	admin.expect(0, nil, "kv", "put", "shop", "secret", "2")
	for _, keys := range [][]string{{"secret"}, {"secret", "--revision", "2"}, {"cart.a", "secret"}} {
		app.expect(6, []string{"may not read"}, append([]string{"kv", "get", "shop"}, keys...)...)
	}
}

// A hub refuses past reads from a nats-server leaf node with the error code of an unsupported request, so that clients
// fall back. The remedy is a permission, not an upgrade.
func TestHistoryReportsRefusalOfHub(t *testing.T) {
	t.Parallel()
	s := process.New(t, "")
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	nc, err := nats.Connect("nats://" + s.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	refusal, _ := json.Marshal(api.Header{Error: &api.Error{Code: 403, ErrCode: api.ErrRequiredAPILevel.ErrCode, Description: "permissions violation: name AT"}})
	if _, err = nc.Subscribe("hub.>", func(m *nats.Msg) {
		if request := strings.TrimPrefix(m.Subject, "hub."); strings.HasPrefix(request, "CLEAT.AT.") {
			_ = m.Respond(refusal)
		} else {
			_ = nc.PublishRequest(api.Prefix+request, m.Reply, m.Data)
		}
	}); err != nil {
		t.Fatal(err)
	}
	if err := nc.FlushTimeout(time.Minute); err != nil {
		t.Fatal(err)
	}
	c := tool{t, exe, "nats://" + s.Addr}
	c.expect(0, nil, "kv", "add", "shop", "--retain", "1h")
	c.expect(0, nil, "kv", "put", "shop", "a", "1")
	c.expect(6, []string{"name AT"}, "kv", "history", "shop", "a", "--retained", "--js-api-prefix", "hub")
}
