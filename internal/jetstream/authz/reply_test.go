package authz

import (
	"testing"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

func TestMayName(t *testing.T) {
	a := guardedAccount(Guard{})
	err := a.Map([]broker.Mapping{
		{Source: "rarely.*", To: []broker.Destination{{Subject: "$KV.secret.$1", Weight: 1}}},
		{Source: "$KV.moved.*", To: []broker.Destination{{Subject: "plain.$1", Weight: 100}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	subjects := func(r *auth.Rules) *auth.Permissions {
		p, err := auth.Compile(r)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	inbox := []byte("_INBOX.id.1")
	none := subjects(publishing(false, "echo"))
	denied := subjects(&auth.Rules{Publish: auth.Subjects{Deny: []string{"$KV.secret.>"}}})
	writer, admin := permissions(t, nil, "allow:write:b:k allow:read:b:k"), permissions(t, nil, "allow:admin:b:>")
	for _, c := range []struct {
		user  *auth.Permissions
		reply string
		want  bool
	}{
		{nil, "$JS.API.STREAM.DELETE.KV_b", true},
		{none, "_INBOX.id.1", true},
		{none, "$JS.FC.KV_b.c.1", true},
		{none, "$JS.FC.API.c.1", true},
		{none, "$JSC.R.1", true},
		{none, "$KV.moved.k", true},
		{none, "$KV.absent.k", false},
		{none, "$O.files.M.name", false},
		{none, "$JS.elsewhere.API.STREAM.DELETE.KV_b", false},
		{denied, "$KV.b.k", true},
		{denied, "rarely.k", false},
		{denied, "$JS.API.CLEAT.DELETE.KV_b.$KV.b.>", true},
		{denied, "$JS.API.CLEAT.DELETE.KV_secret.$KV.secret.>", false},
		{writer, "$KV.b.k", true},
		{writer, "$KV.b.other", false},
		{admin, "$JS.API.STREAM.PURGE.KV_b", true},
		{admin, "$JS.API.STREAM.PURGE.KV_c", false},
		// The user may send these itself, but only with some bodies or with a Restriction.
		{writer, "$JS.API.STREAM.PURGE.KV_b", false},
		{writer, "$JS.API.STREAM.UPDATE.KV_b", false},
		{writer, "$JS.API.CONSUMER.DELETE.KV_b.theirs", false},
		{writer, "$JS.API.CONSUMER.CREATE.KV_b", false},
		{writer, "$JS.API.CLEAT.LEASE.REVOKE.b.1", false},
		{writer, "$JS.API.CONSUMER.MSG.NEXT.KV_b.theirs", false},
	} {
		client := broker.NewStandIn(a, broker.Identity{User: "u", Permissions: c.user}, broker.Traits{}, false)
		if got := client.MayName([]byte(c.reply)); got != c.want {
			t.Errorf("%+v may name %s: %t", c.user.Rules(), c.reply, got)
		}
		if n := testing.AllocsPerRun(10, func() { client.MayName(inbox) }); n > 0 {
			t.Fatalf("the check of an inbox allocates %v times", n)
		}
	}
}

// BenchmarkMayName measures what the check adds to each put and get of a restricted user.
func BenchmarkMayName(b *testing.B) {
	a := guardedAccount(Guard{})
	a.Alias([]broker.Mapping{{Source: "$JS.hub.API.>", To: []broker.Destination{{Subject: "$JS.API.>", Weight: 100}}}})
	a.Bulk().SubscribeTraced("in.>", true, func(*broker.Msg) {})
	p, _ := auth.Compile(publishing(false, "$KV.b.>"))
	client, inbox := broker.NewStandIn(a, broker.Identity{Permissions: p}, broker.Traits{}, false), []byte("_INBOX.Zm9vYmFyYmF6cXV4MTIzNDU2.abcdefgh")
	for b.Loop() {
		client.MayName(inbox)
	}
}
