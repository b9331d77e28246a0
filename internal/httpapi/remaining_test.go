package httpapi_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestRemainingTime(t *testing.T) {
	s := newSite(t, "")
	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "T", TTL: 2 * time.Hour, LimitMarkerTTL: time.Second}))
	s.want(200, "", "PUT B/a 1")
	if h := s.want(200, "1", "GET B/a"); h.Get("Cleat-Expiry") != "never" || h["Cleat-Remaining"] != nil {
		t.Errorf("a permanent key: %v", h)
	}
	s.want(200, "", "PUT T/own?ttl=1h 1")
	s.want(200, "", "PUT T/plain 1")
	for _, get := range []struct {
		status              int
		key, unless, expiry string
		ttl                 float64
	}{{200, "own", `"9"`, "key_ttl", 3600}, {304, "own", `"1"`, "key_ttl", 3600}, {200, "plain", `"9"`, "bucket_ttl", 7200}} {
		h := s.want(get.status, "", "GET T/"+get.key, "If-None-Match: "+get.unless, "Origin: https://app.example")
		left, _ := strconv.ParseFloat(h.Get("Cleat-Remaining"), 64)
		if h.Get("Cleat-Expiry") != get.expiry || left > get.ttl || left < get.ttl-600 || !strings.Contains(h.Get("Access-Control-Expose-Headers"), "Cleat-Remaining") {
			t.Errorf("%+v: %v", get, h)
		}
	}
}
