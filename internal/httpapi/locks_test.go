package httpapi_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/wait"
)

const lockPath = "/v1/locks/B/job?id="

func (s *site) awaitListed(part string) {
	s.Helper()
	wait.True(s.T, "the listing has "+part, func() bool {
		return strings.Contains(string(must(s.js.Conn().Request(api.Prefix+api.LockSubject+"LIST.B.>", nil, time.Minute)).Data), part)
	})
}

func TestLocks(t *testing.T) {
	s := newSite(t, "")
	s.want(200, `"token":1,`, "POST "+lockPath+"a&ttl=1h host-a")
	s.want(200, "host-a", "GET B/job")
	s.want(200, `"valid_seconds":3600`, "PUT "+lockPath+"a")
	s.want(409, `"busy"`, "POST /v1/locks/B/job?try")
	s.want(202, `"waiting"`, "POST "+lockPath+"b&ttl=1h&wait=10ms")
	s.want(409, `"waiting"`, "PUT "+lockPath+"b")
	s.want(409, `"waiting"`, "POST "+lockPath+"b&try")
	granted := make(chan http.Header)
	go func() { granted <- s.want(200, `"token":5,`, "POST "+lockPath+"c&ttl=1h") }()
	s.awaitListed(`"waiting":2`)
	s.want(200, `"released"`, "DELETE "+lockPath+"a")
	s.want(200, `"released"`, "DELETE "+lockPath+"a")
	s.want(410, `"lost"`, "PUT "+lockPath+"a")
	s.want(200, `"token":3,`, "PUT "+lockPath+"b")
	s.want(200, "", "DELETE "+lockPath+"b")
	<-granted

	for _, query := range []string{"", "d&ttl=1ms", "d&wait=-1s", "d&try=false", "d&try&wait=1s", "d&epoch=?"} {
		s.want(400, "", "POST "+lockPath+query)
	}
	s.want(413, "", "POST "+lockPath+"d "+strings.Repeat("x", 1001))
	s.want(404, "", "POST /v1/locks/NOPE/job")
	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "T", TTL: time.Hour}))
	s.want(412, "TTL", "POST /v1/locks/T/job")
}

func TestWaitersLearnThatTheKeyHoldsData(t *testing.T) {
	s := newSite(t, "")
	s.want(200, "", "POST "+lockPath+"a&ttl=1h")
	told := make(chan http.Header)
	go func() { told <- s.want(503, "holds data", "POST "+lockPath+"b&ttl=10s") }()
	s.awaitListed(`"waiting":1`)
	s.want(200, "", txn(`put job "value":"paid"`))
	s.want(200, "", "DELETE "+lockPath+"a")
	if (<-told).Get("Retry-After") == "" {
		t.Error("status 503 lacks Retry-After")
	}
	s.want(409, "holds data", "PUT "+lockPath+"b")
	s.want(409, "holds data", "POST "+lockPath+"c&try")
	s.want(202, "holds data", "POST "+lockPath+"c&wait=10ms")
	s.want(200, "paid", "GET B/job")
	s.want(200, "", txn("delete job"))
	s.want(200, `"held"`, "PUT "+lockPath+"b")
}

func TestDelayedLockRequests(t *testing.T) {
	s := newSite(t, "")
	s.want(200, `"token":1,`, "POST "+lockPath+"a&ttl=1h")
	s.want(200, "", "DELETE "+lockPath+"a&token=1")
	s.want(200, `"token":3,`, "POST "+lockPath+"a&ttl=1h")
	s.want(200, "", "DELETE "+lockPath+"a&token=1")
	for _, query := range []string{"token=", "token=0", "final=false"} {
		s.want(400, "", "DELETE "+lockPath+"a&"+query)
	}
	s.want(200, `"token":3,`, "PUT "+lockPath+"a")
	s.want(200, "", "DELETE "+lockPath+"a&final")
	s.want(410, "use a new one", "POST "+lockPath+"a")
}

func TestHangingUpLeavesTheQueue(t *testing.T) {
	s := newSite(t, "")
	s.want(200, "", "POST "+lockPath+"a&ttl=1h")
	ctx, hangUp := context.WithCancel(t.Context())
	go func() {
		if r, err := s.client.Do(must(http.NewRequestWithContext(ctx, http.MethodPost, s.url+lockPath+"b&ttl=1h", nil))); err == nil {
			r.Body.Close()
		}
	}()
	s.awaitListed(`"waiting":1`)
	hangUp()
	s.awaitListed(`"waiting":0`)
}

func TestLockNeedsOnlyAWriteGrant(t *testing.T) {
	s := newSite(t, `authorization { users: [
		{user: admin, password: pw}
		{user: writer, password: pw, kv: [{bucket: B, keys: job, allow: [write]}]}
		{user: other, password: pw, kv: [{bucket: B, keys: x, allow: [write]}, {bucket: B, allow: [read]}]}
		{user: denied, password: pw, permissions: {publish: {deny: "$JS.API.CLEAT.>"}}}
	]}`, nats.UserInfo("admin", "pw"))
	s.want(200, "", "POST "+lockPath+"a&ttl=1h", basic("writer"))
	s.want(403, "", "POST "+lockPath+"a", basic("other"))
	s.want(403, "", "POST "+lockPath+"a", basic("denied"))
	s.want(403, "", "DELETE "+lockPath+"a", basic("other"))
	s.want(410, "", "PUT "+lockPath+"a", basic("other"))
	s.want(200, "", "PUT "+lockPath+"a", basic("writer"))
	s.want(200, "", "DELETE "+lockPath+"a", basic("writer"))
}
