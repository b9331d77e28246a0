package authz

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

func TestLockRequestsFollowTheKeysPermissions(t *testing.T) {
	writer, reader := clientWith(t, nil, "allow:write:b:job"), clientWith(t, nil, "allow:read:b:job")
	listed := clientWith(t, &auth.Subjects{Allow: []string{"$JS.API.>", "$KV.b.job"}})
	for request, want := range map[string][3]string{
		"ACQUIRE.b.job":   {"allowed", "refused", "allowed"},
		"ACQUIRE.b.other": {"refused", "refused", "refused"},
		"WAIT.b.other":    {"refused", "refused", "refused"},
		"RELEASE.c.job":   {"refused", "refused", "refused"},
		"RENEW.b":         {"allowed", "refused", "allowed"},
		"LIST.b.>":        {"refused", "narrowed", "allowed"},
	} {
		for i, by := range []*broker.Client{writer, reader, listed} {
			if got := outcome(by, api.LockSubject+request); got != want[i] {
				t.Errorf("%s of user %d is %s, want %s", request, i, got, want[i])
			}
		}
	}
}

func TestLockRequestsOverLeafConnections(t *testing.T) {
	var old Link
	old.RefuseLocks()
	denying := NewLink(broker.New().Account("$G"), []string{"$KV.b.secret", "$JS.hub.API.$KV.b.secret"})
	for _, prefix := range []string{api.Prefix, "$JS.hub.API."} {
		acquire := prefix + api.LockSubject + "ACQUIRE.b."
		if !old.Admit(acquire+"job", nil, nil).Refused || old.Admit(prefix+"CLEAT.LEASE.GRANT.b", nil, nil).Refused {
			t.Errorf("%s: an old leaf node must be refused exactly the lock requests", prefix)
		}
		if !denying.Admit(acquire+"secret", nil, nil).Refused || denying.Admit(acquire+"job", nil, nil).Refused {
			t.Errorf("%s: the deny list does not apply to locks", prefix)
		}
	}
}
