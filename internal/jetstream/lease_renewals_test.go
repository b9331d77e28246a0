package jetstream

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
)

func TestRenewalReplyMatchesItsType(t *testing.T) {
	header := api.ReplyHeader("lease_response")
	for keys, ttl := range []time.Duration{time.Second, time.Minute, api.LeaseTTLMax} {
		r := lease.Renewal{ID: api.LeaseID(0xc0ffee, ttl), Keys: keys}
		want, err := json.Marshal(&api.LeaseResponse{Header: header, LeaseInfo: api.LeaseInfo{ID: r.ID, TTL: ttl, Remaining: ttl, Keys: keys}})
		if got := appendRenewed(nil, header.Type, &r); err != nil || string(got) != string(want) {
			t.Errorf("got %s, want %s, error %v", got, want, err)
		}
	}
}
