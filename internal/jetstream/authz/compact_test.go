package authz

import (
	"testing"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

func TestCompactionAndOwnersNeedTheWholeBucket(t *testing.T) {
	noPurges := &auth.Subjects{Deny: []string{"$JS.API.STREAM.PURGE.*"}}
	for name, c := range map[string]struct {
		by              *broker.Client
		compact, owners string
	}{
		"writer":               {clientWith(t, nil, "allow:write:b"), "allowed", "refused"},
		"reader":               {clientWith(t, nil, "allow:read:b"), "refused", "allowed"},
		"prefix":               {clientWith(t, nil, "allow:read+write:b:a.>"), "refused", "refused"},
		"no purges":            {clientWith(t, noPurges), "refused", "allowed"},
		"grant, but no purges": {clientWith(t, noPurges, "allow:read+write:b"), "refused", "allowed"},
	} {
		compact, owners := outcome(c.by, "CLEAT.COMPACT.KV_b.$KV.b.>"), outcome(c.by, `CLEAT.LEASE.LIST.b {"owners":true}`)
		if compact != c.compact || owners != c.owners {
			t.Errorf("%s: a compaction is %s, and a list of owners is %s", name, compact, owners)
		}
	}
}

// A demanded sweep rewrites the bucket outside the budget, so a reader must not start one.
func TestSweepNeedsAWriteGrantForItsKey(t *testing.T) {
	for grant, want := range map[string]string{"allow:write:b:k": "allowed", "allow:write:b:other": "refused", "allow:read:b": "refused"} {
		if got := outcome(clientWith(t, nil, grant), "CLEAT.SWEEP.KV_b.$KV.b.k"); got != want {
			t.Errorf("%s: a sweep is %s, want %s", grant, got, want)
		}
	}
}
