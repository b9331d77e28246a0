package httpapi_test

import (
	"encoding/base64"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

func TestIncrement(t *testing.T) {
	s := newSite(t, "")
	s.want(200, `{"key":"a/b","revision":1,"value":1}`, "POST /v1/incr/B/a/b")
	if h := s.want(200, `"value":-9`, "POST /v1/incr/B/a/b?amount=-10"); h.Get("ETag") != `"2"` {
		t.Errorf("headers: %v", h)
	}
	s.want(409, "overflow", "POST /v1/incr/B/a/b?amount=-9223372036854775808")
	s.want(400, "invalid amount", "POST /v1/incr/B/a/b?amount=")
	s.want(400, "no body", "POST /v1/incr/B/a/b 5")
	s.want(400, "Nats-Msg-Id", "POST /v1/incr/B/a/b", "Nats-Msg-Id: 1")
	s.want(400, "If-Match", "POST /v1/incr/B/a/b", `If-Match: "2"`)
	s.want(400, "--marker-ttl", "POST /v1/incr/B/a/b?ttl=1m")
	s.want(400, "--audit", "POST /v1/incr/B/a/b?message=why")
	s.want(404, "bucket not found", "POST /v1/incr/NOPE/a")
	s.want(405, "", "GET /v1/incr/B/a/b")
	s.want(200, "-9", "GET B/a/b")
	s.want(200, "", "PUT B/text hello")
	s.want(409, "not a decimal", "POST /v1/incr/B/text")
}

func TestIncrementPermissions(t *testing.T) {
	s := newSite(t, `authorization { users: [{user: admin, password: pw},
		{user: standard, password: pw, permissions: {publish: {deny: "$JS.API.CLEAT.>"}}},
		{user: reader, password: pw, permissions: {publish: {deny: "$KV.>"}}},
		{user: writer, password: pw, kv: [{bucket: B, allow: [write]}]}] }`, nats.UserInfo("admin", "pw"))
	as := func(user string) string {
		return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":pw"))
	}
	s.want(403, "", "POST /v1/incr/B/n", as("reader"))
	s.want(403, "", "POST /v1/incr/B/n", as("writer"))
	s.want(200, `"value":1`, "POST /v1/incr/B/n", as("standard"))
	s.want(404, "key not found", "POST /v1/incr/B/other?must_exist=true", as("standard"))
	s.want(403, "CLEAT.INCR", "POST /v1/incr/B/n?keep_expiry=true", as("standard"))
}

func TestIncrementOptions(t *testing.T) {
	s := newSite(t, "")
	if _, err := s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "T", LimitMarkerTTL: time.Second}); err != nil {
		t.Fatal(err)
	}
	s.want(404, "key not found: n", "POST /v1/incr/T/n?must_exist=true")
	s.want(400, "invalid keep_expiry", "POST /v1/incr/T/n?keep_expiry=maybe")
	s.want(200, `"value":1`, "POST /v1/incr/T/n?ttl=1m&keep_expiry=true&must_exist=false")
	h := s.want(200, `"value":2`, "POST /v1/incr/T/n?ttl=1h&keep_expiry&must_exist")
	if left := api.ParseRemaining(h.Get(api.HeaderExpiry), h.Get(api.HeaderRemaining)); left.Expiry != api.ExpiryKeyTTL || left.Time > time.Minute {
		t.Errorf("headers: %v", h)
	}
	if h := s.want(200, `"value":1`, "POST /v1/incr/T/other?keep_expiry=true"); h.Get(api.HeaderExpiry) != "never" {
		t.Errorf("headers: %v", h)
	}
}
