package authz

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
)

func TestEntriesBeyondGrants(t *testing.T) {
	for entry, want := range map[string]bool{
		">": true, "$JS.>": true, "$JS.API.>": true, "$JS.hub.API.>": true, "$KV.>": true, "$KV.b.>": true, "$JS.ACK.>": true,
		"$JS.API.STREAM.DELETE.*": true, "$JS.API.CONSUMER.*.KV_c.>": true, "$JS.hub.API.$KV.c.k": true, "$JS.API.DIRECT.GET.>": true,
		"orders.>": false, "$JS.API.INFO": false, "$JS.API.STREAM.*.ORDERS": false, "$JS.API.CONSUMER.*.ORDERS.>": false, "$JS.EVENT.>": false,
		"$JS.ACK.ORDERS.>": false, "$KV.b.a.1": false, "$JS.API.DIRECT.GET.KV_b.$KV.b.a.*": false, "$O.files.>": false,
	} {
		if got := EntriesBeyondGrants(permissions(t, publishing(false, entry), "allow:read+write:b:a.>").Rules()); (len(got) == 1) != want {
			t.Errorf("%s: reported %q", entry, got)
		}
	}
}

func TestReviewOfStreams(t *testing.T) {
	var streams []*api.StreamConfig
	err := json.Unmarshal([]byte(`[
		{"name": "KV_b", "republish": {"src": "$KV.b.>", "dest": "changes.>"}},
		{"name": "KV_mirror", "mirror": {"name": "KV_b"}},
		{"name": "KV_second", "mirror": {"name": "KV_mirror"}},
		{"name": "KV_public", "sources": [{"name": "KV_b", "subject_transforms": [{"src": "$KV.b.a.>", "dest": "$KV.public.a.>"}]}]},
		{"name": "ALL", "subjects": ["changes.>"]},
		{"name": "SOME", "subjects": ["changes.a.>"]}]`), &streams)
	if err != nil {
		t.Fatal(err)
	}
	f, rules := NewFlows(streams), publishing(false, "$JS.API.STREAM.MSG.GET.ALL", "$JS.API.STREAM.MSG.GET.SOME")
	for _, c := range []struct{ before, now, want string }{
		{"allow:read:*", "allow:read:*", ""},
		{"allow:read:*", "allow:read:* deny:read:b:db.>", "KV_mirror KV_second ALL"},
		{"allow:read:*", "allow:read:* deny:read:*:db.>", "ALL"},
		{"allow:read:mirror", "allow:read:mirror", ""},
		{"allow:read:mirror allow:read:b", "allow:read:mirror", "KV_b KV_mirror"},
		{"allow:read+admin:mirror", "allow:read+admin:mirror", "KV_mirror"},
		{"allow:write:*", "allow:write:b", "KV_public"},
	} {
		r := Review{Account: guardedAccount(Guard{}), Before: permissions(t, rules, c.before), Now: permissions(t, rules, c.now)}
		var got []string
		for _, cfg := range streams {
			if len(r.Stream(f, cfg)) > 0 {
				got = append(got, cfg.Name)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("from %s to %s: reported %q, want %s", c.before, c.now, got, c.want)
		}
	}
	by := senderWith(permissions(t, rules, "deny:read:b:db.>"), guardedAccount(Guard{}), "")
	for _, cfg := range streams[4:] {
		if missing := by.MissingToCapture(nil, cfg, func() Flows { return f }); (missing != "") != (cfg.Name == "ALL") {
			t.Errorf("creating %s: %q", cfg.Name, missing)
		}
	}
}

func TestAccessToConsumers(t *testing.T) {
	users := map[string]*auth.Permissions{
		"app": permissions(t, nil, "allow:read:b allow:write:b"), "twin": permissions(t, nil, "allow:write:b allow:read:b"),
		"reader": permissions(t, nil, "allow:read:b"), "narrow": permissions(t, nil, "allow:read:b:a.>"),
	}
	a := guardedAccount(Guard{Users: func(_, user string) (*auth.Permissions, bool) { return users[user], users[user] == nil }})
	local := func(user string) string { return ownerName("", a, user) }
	for _, c := range []struct {
		holder, user, durable string
		want                  Access
	}{
		{local("app"), "app", "", Manage}, {local("app"), "twin", "d", Use}, {local("app"), "twin", "", NoAccess}, {local("app"), "reader", "d", NoAccess},
		{local("removed"), "reader", "d", Manage}, {local("removed"), "narrow", "d", NoAccess}, {"", "reader", "d", NoAccess},
		{ownerName("edge", a, "x"), "reader", "d", NoAccess}, {ownerName("edge", a, "x") + local("app"), "twin", "d", NoAccess},
	} {
		cfg := &api.ConsumerConfig{Durable: c.durable, Metadata: map[string]string{api.MetadataOwner: c.holder}}
		if got := AccessTo(a, local(c.user), "KV_b", cfg); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
