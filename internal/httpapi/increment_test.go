package httpapi_test

import (
	"encoding/base64"
	"testing"

	"github.com/nats-io/nats.go"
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
}
