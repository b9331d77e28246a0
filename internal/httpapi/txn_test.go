package httpapi_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
)

// txn returns the request for a transaction in bucket B. Each step is "OP KEY", optionally followed by JSON members.
func txn(steps ...string) string {
	for i, s := range steps {
		parts := strings.SplitN(s, " ", 3)
		steps[i] = "{" + strings.Join(append(parts[2:], fmt.Sprintf(`"op":%q,"key":%q`, parts[0], parts[1])), ",") + "}"
	}
	return `POST /v1/txn/B {"steps":[` + strings.Join(steps, ",") + "]}"
}

func TestTransactions(t *testing.T) {
	s := newSite(t, "")
	s.want(200, `{"revision":0,"changes":0}`, txn(`check a "absent":true`))
	s.want(200, `{"revision":2,"changes":2}`, txn(`put a "value":"1","absent":true`, `put b "value":"/w==","encoding":"base64"`))
	s.want(200, "\xff", "GET B/b")
	s.want(412, "step 2: key a exists, at revision 1", txn("delete b", `check a "absent":true`))
	s.want(200, `{"revision":3,"changes":1}`, txn(`delete b "revision":2`, `check a "revision":1`))
	s.want(200, `"revision":5`, txn(`put b "value":"","absent":true`, "purge a"))
	s.want(413, "", txn("delete b", `put a "value":"`+strings.Repeat("x", 1001)+`"`))
	for _, bad := range []string{
		"check a", "put a", "get a", "delete a.*", `delete a "value":"1"`, `delete a "revison":1`, `check b "revision":4`,
		`check a "revision":1,"absent":true`, `put a "value":"?","encoding":"base64"`, `put a "value":"","ttl":"5s"`,
		`delete a "revision":null,"absent":false`, `delete a "revision":null,"absent":null`,
		`delete a "revision":null`, `delete a "absent":null`, `put a "value":"","lease":""`, "put a \"value\":\"\xff\"",
	} {
		s.want(400, "", txn("delete b", bad))
	}
	s.want(200, "", txn(`check b "revision":4,"absent":null`, `check a "revision":null,"absent":true`))
	s.want(412, "", txn(`delete b "revision":1,"absent":null`))
	s.want(412, "", txn(`put b "value":"","revision":null,"absent":true`))
	s.want(400, "empty", txn())
	s.want(400, "If-Match", txn("delete b"), `If-Match: "4"`)
	s.want(405, "", "GET /v1/txn/B")

	var many []string
	for i := range 1000 {
		many = append(many, fmt.Sprintf(`check c%d "absent":true`, i), fmt.Sprintf(`put w%d "value":"","absent":true`, i))
	}
	s.want(200, `{"revision":1005,"changes":1000}`, txn(many...))
	if must(s.js.Stream(t.Context(), "KV_B")).CachedInfo().Config.AllowAtomicPublish {
		t.Error("a transaction has edited the bucket")
	}
}

func TestTransactionPermissions(t *testing.T) {
	s := newSite(t, `authorization { users: [
		{ user: admin, password: pw }
		{ user: granted, password: pw, kv: [{ bucket: B, keys: ["own.>"], allow: [write] }, { bucket: B, keys: ["shared"], allow: [read] }] }
		{ user: listed, password: pw, permissions: { publish: ["$KV.B.own.>", "$JS.API.STREAM.INFO.KV_B", "$JS.API.DIRECT.GET.KV_B.$KV.B.shared"] } }
	] }`, nats.UserInfo("admin", "pw"))
	must(s.kv.PutString(t.Context(), "shared", "v"))
	address := strings.TrimPrefix(s.url, "http://")
	for _, user := range []string{"granted", "listed"} {
		s.url = "http://" + user + ":pw@" + address
		s.want(200, "", txn(`check shared "revision":1`, `put own.a "value":"","absent":true`, "delete own.a"))
		s.want(200, "", txn(`check shared "revision":1`))
		s.want(412, "", txn(`check shared "absent":true`))
		s.want(403, "", txn(`check secret "absent":true`))
		s.want(403, "", txn(`check secret "absent":true`, "delete own.a"))
		s.want(403, "", txn("delete own.a", "delete shared", "delete own.b"))
	}
	if last := must(s.js.Stream(t.Context(), "KV_B")).CachedInfo().State.LastSeq; last != 5 {
		t.Errorf("the bucket is at revision %d, want 5", last)
	}
}

func TestRetriesWithMessageID(t *testing.T) {
	s := newSite(t, "")
	for _, result := range []string{`"revision":5`, `"duplicate":true`} {
		s.want(200, `"revision":1`, "PUT B/a 1", "Nats-Msg-Id: create", "If-None-Match: *")
		s.want(200, `"revision":2`, "PUT B/a 2", "Nats-Msg-Id: update", `If-Match: "1"`)
		s.want(200, `"revision":3`, "DELETE B/a", "Nats-Msg-Id: delete")
		s.want(200, result, txn(`check a "absent":true`, `put a "value":"last"`, "delete b"), "Nats-Msg-Id: txn")
	}
	s.want(412, "at revision 4", "PUT B/a 2", "Nats-Msg-Id: new", `If-Match: "1"`)
	s.want(200, "last", "GET B/a")
}

func TestLeases(t *testing.T) {
	s := newSite(t, "")
	s.want(200, `{"leases":[]}`, "GET /v1/leases/B")
	s.want(400, "invalid ttl", "POST /v1/leases/B")
	s.want(400, "invalid lease id", "PUT /v1/leases/B/a.b")
	s.want(200, `"ttl_seconds":3600`, "POST /v1/leases/B?ttl=1h")
	r := must(s.send("POST /v1/leases/B?ttl=600"))
	defer r.Body.Close()
	var lease struct{ ID string }
	check(json.NewDecoder(r.Body).Decode(&lease))
	path, attach := "/v1/leases/B/"+lease.ID, "Cleat-Lease: "+lease.ID
	s.want(200, "", "PUT B/a 1", attach)
	s.want(200, "", txn(`put b "value":"","lease":"`+lease.ID+`"`, `put kept "value":""`))
	s.want(200, "", txn(`check a "revision":1`, `put c "value":""`, "delete d"), attach)
	s.want(200, `"keys":3`, "PUT "+path)
	s.want(200, lease.ID, "GET /v1/leases/B")
	s.want(200, `{"deleted":3}`, "DELETE "+path)
	s.want(404, "lease not found", "PUT "+path)
	s.want(404, "lease not found", "PUT B/a 1", attach)
	s.want(400, "", "PUT B/a 1", "Cleat-Lease: nonsense")
	s.want(200, `{"keys":[{"key":"kept","revision":3}]}`, "GET B")
}
