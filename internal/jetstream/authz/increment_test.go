package authz

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

func TestIncrementNeedsBothReadAndWrite(t *testing.T) {
	testNeedsBothReadAndWrite(t, api.Prefix+api.IncrementSubject+"b.k")
}

func TestTouchNeedsBothReadAndWrite(t *testing.T) {
	testNeedsBothReadAndWrite(t, api.Prefix+api.TouchSubject+"b.k")
}

func testNeedsBothReadAndWrite(t *testing.T, request string) {
	const put, get, direct = "$KV.b.k", "$JS.API.STREAM.MSG.GET.KV_b", "$JS.API.DIRECT.GET.KV_b.$KV.b.k"
	allow := func(subjects ...string) *auth.Subjects { return &auth.Subjects{Allow: subjects} }
	for name, c := range map[string]struct {
		by   *broker.Client
		want string
	}{
		"both grants":            {clientWith(t, nil, "allow:read:b:k", "allow:write:b:k"), "allowed"},
		"read grant":             {clientWith(t, nil, "allow:read:b:k"), "refused"},
		"write grant":            {clientWith(t, nil, "allow:write:b:k"), "refused"},
		"admin grant":            {clientWith(t, nil, "allow:admin:b"), "refused"},
		"reads another key":      {clientWith(t, nil, "allow:read:b:other", "allow:write:b:k"), "refused"},
		"read denied":            {clientWith(t, nil, "allow:read:b", "allow:write:b", "deny:read:b:k"), "refused"},
		"write denied":           {clientWith(t, nil, "allow:read:b", "allow:write:b", "deny:write:b:k"), "refused"},
		"write grant, and named": {clientWith(t, allow(request), "allow:write:b:k"), "refused"},
		"read grant, and named":  {clientWith(t, allow(request), "allow:read:b:k"), "refused"},
		"read grant, and a put":  {clientWith(t, allow(put), "allow:read:b:k"), "allowed"},
		"all subjects":           {clientWith(t, allow(request, put, get)), "allowed"},
		"direct get":             {clientWith(t, allow(request, put, direct)), "if direct"},
		"no put":                 {clientWith(t, allow(request, get)), "refused"},
		"no get":                 {clientWith(t, allow(request, put)), "refused"},
		"all extensions, no get": {clientWith(t, allow("$JS.API.CLEAT.>", put)), "refused"},
		"get denied":             {clientWith(t, &auth.Subjects{Deny: []string{direct}}), "refused"},
		"put denied":             {clientWith(t, &auth.Subjects{Deny: []string{put}}), "refused"},
	} {
		if got := outcome(c.by, request); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestIncrementOverLeafConnections(t *testing.T) {
	const request = "$JS.hub.API." + api.IncrementSubject + "b."
	var unchecked Link
	unchecked.Unchecked(clientWith(t, nil), "edge")
	if !unchecked.Admit(request+"k", nil, nil).Refused {
		t.Error("a leaf node that does not check increments may send one")
	}
	denying := NewLink(broker.New().Account("$G"), []string{"$JS.hub.API.$KV.b.fixed", "$JS.hub.API.DIRECT.GET.KV_b.$KV.b.secret"})
	for key, want := range map[string]bool{"fixed": true, "secret": true, "k": false} {
		if got := denying.Admit(request+key, nil, nil).Refused; got != want {
			t.Errorf("%s is refused: %v", key, got)
		}
	}
}
