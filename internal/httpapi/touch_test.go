package httpapi_test

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestTouch(t *testing.T) {
	s := newSite(t, "")
	if _, err := s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "S", LimitMarkerTTL: time.Second}); err != nil {
		t.Fatal(err)
	}
	s.want(404, "key not found", "POST /v1/touch/S/a/b")
	s.want(200, "", "PUT S/a/b ada")
	if h := s.want(200, "ada", "POST /v1/touch/S/a/b"); h.Get("ETag") != `"1"` || h.Get("Cleat-Expiry") != "never" {
		t.Errorf("without a TTL: %v", h)
	}
	if h := s.want(200, "ada", "POST /v1/touch/S/a/b?ttl=30m"); h.Get("ETag") != `"2"` || !strings.HasPrefix(h.Get("Cleat-Remaining"), "1800.") {
		t.Errorf("with a TTL: %v", h)
	}
	s.want(400, "no body", "POST /v1/touch/S/a/b 5")
	s.want(400, "If-Match", "POST /v1/touch/S/a/b", `If-Match: "2"`)
	s.want(400, "--marker-ttl", "POST /v1/touch/B/a?ttl=1m")
	s.want(409, "lock", "POST /v1/touch/S/a._cleat.lease")
	s.want(405, "", "GET /v1/touch/S/a/b")
}
