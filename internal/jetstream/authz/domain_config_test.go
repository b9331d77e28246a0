package authz

import (
	"testing"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

func TestConfigForOtherDomainNeedsPermissions(t *testing.T) {
	const hub = "$JS.hub.API."
	compile := func(r auth.Rules) *auth.Permissions {
		p, err := auth.Compile(&r)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	owner := compile(auth.Rules{
		Publish: auth.Subjects{Allow: []string{
			hub + "STREAM.*.KV_mine", hub + "CONSUMER.CREATE.KV_open.>", hub + "$KV.mine.>", "$JS.API.CONSUMER.CREATE.KV_local.>", "out.>",
			hub + "DIRECT.GET.KV_mine.$KV.mine.>",
		}},
		Subscribe: auth.Subjects{Deny: []string{"secret.>"}},
	})
	admin := compile(auth.Rules{Publish: auth.Subjects{Allow: []string{hub + ">"}}})
	a := broker.New().Account("$G")
	a.Alias([]broker.Mapping{
		{Source: "$JS.edge.API.>", To: []broker.Destination{{Subject: "$JS.API.>", Weight: 100}}},
	})
	denied := func(p *auth.Permissions, subj, body string) bool {
		return Guard{}.Admit(broker.NewStandIn(a, broker.Identity{Permissions: p}, broker.Traits{}, false), subj, nil, []byte(body)).Refused
	}
	for _, c := range []struct {
		request, body string
		denied        bool
	}{
		{"STREAM.CREATE.KV_mine", `{"name":"KV_mine","subjects":["$KV.mine.>"]}`, false},
		{"STREAM.CREATE.KV_mine", `{"mirror":{"name":"KV_open"}}`, false},
		{"STREAM.CREATE.KV_mine", `{"mirror":{"name":"KV_secret"}}`, true},
		{"STREAM.CREATE.KV_mine", `{"MIRROR":{"name":"KV_secret"}} trailing`, true},
		{"STREAM.UPDATE.KV_mine", `{"name":7,"sources":[null,{"name":"KV_open"},{"name":"KV_secret"}]}`, true},
		{"STREAM.RESTORE.KV_mine", `{"config":{"sources":[{"name":"KV_secret"}]}}`, true},
		{"STREAM.CREATE.KV_mine", `{"mirror":{"name":"KV_secret","external":{"api":"$JS.hub.API"}}}`, true},
		{"STREAM.CREATE.KV_mine", `{"mirror":{"name":"KV_secret","consumer":{"name":"c","deliver_subject":"d"}}}`, true},
		{"STREAM.CREATE.KV_mine", `{"mirror":{"name":"KV_local","external":{"api":"$JS.edge.API"}}}`, false},
		{"STREAM.CREATE.KV_mine", `{"mirror":{"name":"KV_open","external":{"api":"$JS.edge.API"}}}`, true},
		{"STREAM.CREATE.KV_mine", `{"mirror":{"name":"KV_local","external":{"api":"$JS.edge.API","deliver":"$KV.secret"}}}`, true},
		{"STREAM.CREATE.KV_mine", `{"republish":{"src":"$KV.mine.>","dest":"out.>"}}`, false},
		{"STREAM.CREATE.KV_mine", `{"republish":{"src":"$KV.mine.>","dest":"$KV.secret.>"}}`, true},
		{"STREAM.CREATE.KV_mine", `{"republish":{"src":"$KV.mine.>","dest":">"}}`, true},
		{"STREAM.CREATE.KV_mine", `{"subjects":["secret.orders"]}`, true},
		{"STREAM.SNAPSHOT.KV_mine", `{"deliver_subject":"_INBOX.x"}`, false},
		{"STREAM.SNAPSHOT.KV_mine", `{"deliver_subject":"$KV.secret.k"}`, true},
		{"STREAM.SNAPSHOT.KV_mine", `{"deliver_subject":"$JS.API.STREAM.DELETE.KV_secret"}`, true},
		{"CONSUMER.CREATE.KV_open.c", `{"config":{"deliver_subject":"_INBOX.x"}}`, false},
		{"CONSUMER.CREATE.KV_open.c", `{"config":{"deliver_subject":"$KV.secret.k"}}`, true},
	} {
		if got := denied(owner, hub+c.request, c.body); got != c.denied {
			t.Errorf("%s %s: denied is %t", c.request, c.body, got)
		}
	}
	body := `{"mirror":{"name":"KV_secret"},"republish":{"src":"$KV.secret.>","dest":"any.>"}}`
	if denied(admin, hub+"STREAM.CREATE.KV_mine", body) {
		t.Error("the administrator of the domain is denied")
	}
}
