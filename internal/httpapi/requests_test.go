package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func TestConditions(t *testing.T) {
	s := newSite(t, "")
	s.want(200, "", "PUT B/a 1")
	s.want(304, "", "GET B/a", `If-None-Match: W/"1"`)
	s.want(304, "", "GET B/a", `If-None-Match: "a,b", "1"`)
	s.want(200, "", "GET B/a", `If-None-Match: "1-gzip", "01", ""`)
	s.want(412, "", "GET B/a", `If-Match: "2"`, `If-None-Match: "1"`)
	s.want(404, "", "GET B/none", `If-Match: "1"`)
	for _, header := range []string{`If-Match: "0"`, `If-Match: W/"1"`, `If-Match: "9"`, `If-None-Match: W/"1"`} {
		s.want(412, "", "PUT B/a 2", header)
	}
	s.want(412, "", "PUT B/a 2", `If-Match: "1"`, "If-None-Match: *")
	s.want(200, `"revision":2`, "PUT B/a 2", `If-Match: "7", "1"`, `If-None-Match: "7"`)
	s.want(200, `"revision":3`, "PUT B/a 3", `If-None-Match: "1"`)
	s.want(200, `"revision":4`, "DELETE B/a", "If-Match: 3")
	s.want(412, "does not exist", "PUT B/a 5", `If-Match: "4"`)
	s.want(200, "", "PUT B/a 5", `If-None-Match: "4"`)
	s.want(304, "", "GET B", "If-None-Match: *")
	s.want(412, "", "GET B", `If-Match: "5"`)
}

func TestCompareAndSwapWithoutReadPermission(t *testing.T) {
	s := newSite(t, `authorization { users: [{user: admin, password: pw},
		{user: writer, password: pw, permissions: {publish: ["$JS.API.STREAM.INFO.KV_B", "$KV.B.own"]}}] }`, nats.UserInfo("admin", "pw"))
	s.want(200, "", "PUT B/own 1", basic("writer"), "If-None-Match: *")
	s.want(200, "", "PUT B/own 2", basic("writer"), `If-Match: "1"`)
	s.want(412, "", "PUT B/own 3", basic("writer"), `If-Match: "1"`)
	s.want(403, "", "PUT B/own 3", basic("writer"), "If-Match: *")
	s.want(403, "", "PUT B/other 3", basic("writer"), `If-Match: "1"`)
	s.want(403, "", "GET ", basic("writer"))
}

func TestCompareAndSwapWithoutReadGrant(t *testing.T) {
	s := newSite(t, `authorization { users: [{user: admin, password: pw},
		{user: writer, password: pw, kv: [{bucket: B, keys: own, allow: [write]}]}] }`, nats.UserInfo("admin", "pw"))
	s.want(200, "", "PUT B/own 1", basic("writer"), "If-None-Match: *")
	s.want(200, "", "PUT B/own 2", basic("writer"), `If-Match: "1"`)
	s.want(412, "", "PUT B/own 3", basic("writer"), `If-Match: "1"`)
	s.want(403, "", "PUT B/own 3", basic("writer"), "If-Match: *")
	s.want(403, "", "PUT B/other 3", basic("writer"), `If-Match: "1"`)
}

func TestInvalidRequestsAreTheClientsFault(t *testing.T) {
	s := newSite(t, "")
	long := strings.Repeat("k", 5000)
	for _, request := range []string{
		"GET B/" + long, "PUT B/" + long + " 1", "DELETE B/" + long, "GET " + long, "GET B?filter=" + long,
		"GET B?filter=shop/>", "GET B?watch=true&filter=shop*", "GET B?values=maybe", "GET ?limit=1",
		"PUT B/a?ttl=5s 1", "PUT B/a?message=why 1", "DELETE B/a?ttl=5",
	} {
		s.want(400, "", request)
	}
	s.want(400, "", "GET B/a", "Cleat-Inbox-Prefix: "+long)
	s.want(400, "", "GET B/a", basic(long))
}

func TestTTLAndMessage(t *testing.T) {
	s := newSite(t, "")
	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "A", History: 2, LimitMarkerTTL: time.Minute, Metadata: map[string]string{"cleat.audit": "true"}}))
	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "PLAIN"}))
	s.want(400, "does not allow a TTL of 5s", "PUT PLAIN/a?ttl=5 1")
	s.want(200, "", "PUT A/short?ttl=5 1")
	s.want(400, "invalid ttl", "PUT A/a?ttl=1.5s 1")
	s.want(400, "invalid message", "PUT A/a?message=a%0Ab 1")
	s.want(200, "", "PUT A/a?ttl=90&message=on+call 1")
	m := must(must(s.js.Stream(t.Context(), "KV_A")).GetLastMsgForSubject(t.Context(), "$KV.A.a"))
	if m.Header.Get("Nats-TTL") != "1m30s" || m.Header.Get("Cleat-Message") != "on call" {
		t.Errorf("headers: %v", m.Header)
	}
	for _, c := range [][3]string{
		{"?message=+%09", "", "[]"}, {"?message=erh%F6ht", "", "[\"erh\ufffdht\"]"}, {"", "\u00a0", "[]"}, {"", "\xf6", "[\"\ufffd\"]"},
	} {
		s.want(200, "", "PUT A/a"+c[0]+" 1", "Cleat-Message: "+c[1])
		m = must(must(s.js.Stream(t.Context(), "KV_A")).GetLastMsgForSubject(t.Context(), "$KV.A.a"))
		if got := fmt.Sprintf("%q", m.Header["Cleat-Message"]); got != c[2] {
			t.Errorf("%q: stored %s", c, got)
		}
	}
	s.want(200, "", "DELETE A/a?message=done")
	s.want(200, `{"buckets":[{"bucket":"A"},{"bucket":"B"},{"bucket":"PLAIN"}]}`, "GET ")
}

func TestListValues(t *testing.T) {
	s := newSite(t, "")
	s.want(200, "", "PUT B/a ")
	s.want(200, "", "PUT B/b \xff")
	s.want(200, `"encoding":"text","value":""}],"next":"a"}`, "GET B?values=true&limit=1")
	s.want(200, `"encoding":"base64","value":"/w=="}]}`, "GET B?values=true&after=a")
}

// A NATS header is honored or redundant. It is refused only if the write would not do what it says.
func TestNATSHeaders(t *testing.T) {
	s := newSite(t, "")
	const expected = "Nats-Expected-Last-Subject-Sequence: "
	s.want(200, `"revision":1`, "PUT B/a 1", "Nats-Msg-Id: ", "Cleat-Lease: ", "Cleat-Message: why", "Nats-TTL: never", "KV-Operation: PUT")
	s.want(200, `"revision":2`, "PUT B/a 2", expected+"1")
	s.want(412, "", "PUT B/a 3", expected+"1")
	s.want(200, `"revision":3`, "PUT B/a 3", expected+"2", `If-Match: "2"`)
	s.want(400, "does not allow a TTL", "PUT B/a 4", "Nats-TTL: 5s")
	s.want(400, "KV-Operation", "DELETE B/a", "KV-Operation: PURGE")
	s.want(400, "fields of a step", txn("delete a"), expected+"1")
	s.want(200, `"revision":4`, "DELETE B/a", "KV-Operation: DEL", "Nats-TTL: 5s")

	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "A", LimitMarkerTTL: time.Minute}))
	for request, want := range map[string]string{"PUT A/a 1": "1h0m0s", "PUT A/a?ttl=2h 1": "2h0m0s"} {
		s.want(200, "", request, "Nats-TTL: 1h")
		m := must(must(s.js.Stream(t.Context(), "KV_A")).GetLastMsgForSubject(t.Context(), "$KV.A.a"))
		if got := m.Header.Get("Nats-TTL"); got != want {
			t.Errorf("%s: the TTL is %q, want %q", request, got, want)
		}
	}
}
