package authz

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
)

// clientWith returns a client with subject permissions, which may be nil, and grants in the form of tags.
func clientWith(t *testing.T, publish *auth.Subjects, tags ...string) *broker.Client {
	t.Helper()
	var rules *auth.Rules
	if publish != nil {
		rules = &auth.Rules{Publish: *publish}
	}
	for i := range tags {
		tags[i] = "cleat.kv:" + tags[i]
	}
	grants, err := grant.FromTags(tags)
	if grants != nil {
		rules = auth.WithGrants(rules, grants)
	}
	p, invalid := auth.Compile(rules)
	if err != nil || invalid != nil {
		t.Fatal(err, invalid)
	}
	return broker.NewStandIn(broker.New().Account("$G"), broker.Identity{User: "u", Permissions: p}, broker.Traits{}, false)
}

// outcome decides a request, which is an API subject without its prefix or a key's subject, and then a body.
func outcome(c *broker.Client, request string) string {
	subj, body, _ := strings.Cut(request, " ")
	if subj[0] != '$' {
		subj = api.Prefix + subj
	}
	r, _ := Parse(subj, nil, []byte(body))
	by := clientIn(c, c.Account(), "")
	switch refused := by.Decide(&r); {
	case refused != nil:
		return "refused"
	case r.Keys != nil, r.Buckets != nil:
		return "narrowed"
	case r.Declare:
		return "unchanged"
	case r.NeedsDirect():
		return "if direct"
	}
	return "allowed"
}

func TestDecide(t *testing.T) {
	const all = "CLEAT.RANGE.KV_b.$KV.b.>"
	noConsumers := []string{"$JS.API.STREAM.MSG.>", "$JS.API.CONSUMER.>"}
	for name, c := range map[string]struct {
		by   *broker.Client
		want map[string]string
	}{
		"prefix": {clientWith(t, nil, "allow:read+write:b:a.>"), map[string]string{
			"$KV.b.a.1": "allowed", "$KV.b.x": "refused", "$KV.c.a.1": "refused", "$KV.*.a.1": "refused",
			all: "narrowed", "CLEAT.DELETE.KV_b.$KV.b.>": "refused", "STREAM.LIST": "narrowed",
			`STREAM.PURGE.KV_b {"filter":"$KV.b.a.1"}`: "allowed", `STREAM.PURGE.KV_b {"filter":"$KV.b.a.>"}`: "refused", "STREAM.PURGE.KV_b": "refused",
			`STREAM.PURGE.KV_b {"filter":"$KV.b.a.1","FILTER":""}`: "refused",
			"STREAM.UPDATE.KV_b {}":                                "unchanged", "STREAM.UPDATE.KV_c {}": "refused", "STREAM.DELETE.KV_b": "refused",
			"STREAM.INFO.ORDERS": "refused", "CLEAT.LAYOUT": "refused", "UNKNOWN.KV_b": "refused", "$JS.ACK.KV_c.d.1.1.1.1.1": "refused",
			`DIRECT.GET.KV_b {"seq":1}`: "narrowed", `DIRECT.GET.KV_b {"seq":1,"batch":2}`: "refused",
			`CONSUMER.CREATE.KV_b {"config":{"ack_policy":"none"}}`:                                      "narrowed",
			`CONSUMER.CREATE.KV_b {"config":{"ack_policy":"none","direct":true}}`:                        "refused",
			`CONSUMER.CREATE.KV_b {"config":{"ack_policy":"none","metadata":{"cleat.removals":"true"}}}`: "refused",
		}},
		"administrator": {clientWith(t, nil, "allow:admin:*", "deny:write:b:price"), map[string]string{
			"STREAM.CREATE.KV_c {}": "allowed", "STREAM.DELETE.KV_c": "allowed", "$KV.c.k": "refused", "STREAM.SNAPSHOT.KV_c {}": "refused",
			"STREAM.DELETE.KV_b": "refused", `STREAM.PURGE.KV_b {"filter":"$KV.b.price"}`: "refused", `STREAM.PURGE.KV_b {"filter":"$KV.b.k"}`: "allowed",
		}},
		"beside an allow list": {clientWith(t, &auth.Subjects{Allow: []string{">"}}, "deny:read+write:b:secret"), map[string]string{
			"$KV.c.k": "allowed", "$KV.b.k": "allowed", "$KV.b.secret": "refused", all: "narrowed", "STREAM.SNAPSHOT.KV_b {}": "refused",
			"STREAM.INFO.ORDERS": "allowed",
		}},
		"beside a deny list": {clientWith(t, &auth.Subjects{Deny: []string{"$KV.b.x", "$JS.API.DIRECT.GET.KV_b.$KV.b.y"}}, "allow:read+write:b"), map[string]string{
			"$KV.b.k": "allowed", "$KV.b.x": "refused", "$KV.c.k": "refused", all: "narrowed", "STREAM.INFO.ORDERS": "allowed",
			`STREAM.MSG.GET.KV_b {"last_by_subj":"$KV.b.y"}`: "refused",
		}},
		"only direct gets":     {clientWith(t, &auth.Subjects{Deny: noConsumers}), map[string]string{all: "if direct"}},
		"an accidental match":  {clientWith(t, &auth.Subjects{Allow: []string{"$JS.API.*.RANGE.>"}}), map[string]string{all: "refused"}},
		"the request, by name": {clientWith(t, &auth.Subjects{Allow: []string{"$JS.API.CLEAT.RANGE.>"}}), map[string]string{all: "allowed"}},
		"no writable key": {clientWith(t, &auth.Subjects{Deny: []string{"$KV.b.>"}}), map[string]string{
			"CLEAT.LEASE.GRANT.b": "refused", "CLEAT.LEASE.REVOKE.b.1": "refused", "CLEAT.LEASE.GRANT.c": "allowed", all: "allowed",
		}},
	} {
		for request, want := range c.want {
			if got := outcome(c.by, request); got != want {
				t.Errorf("%s: %s is %s, want %s", name, request, got, want)
			}
		}
	}
}

func TestUnrelatedDenialKeepsAdministrator(t *testing.T) {
	old := &api.StreamConfig{Name: "KV_all", Subjects: []string{"$KV.all.>"}}
	sourced, captures := *old, *old
	sourced.Sources, captures.Subjects = []*api.StreamSource{{Name: "KV_west"}}, []string{"$KV.all.>", "_INBOX.>"}
	for denied, want := range map[string][2]bool{"$JS.API.STREAM.DELETE.>": {true, true}, "$JS.API.DIRECT.GET.KV_x.>": {true, false}, "$KV.all.k": {false, true}} {
		p, err := auth.Compile(&auth.Rules{
			Publish: auth.Subjects{Allow: []string{"$JS.API.>"}, Deny: []string{denied}}, Subscribe: auth.Subjects{Allow: []string{"_INBOX_u.>"}},
		})
		if err != nil {
			t.Fatal(err)
		}
		a := broker.New().Account("$G")
		by := clientIn(broker.NewStandIn(a, broker.Identity{Permissions: p}, broker.Traits{}, false), a, "")
		if got := [2]bool{by.MissingToConfigure(old, &sourced, false) == "", by.MissingToConfigure(old, &captures, false) == ""}; got != want {
			t.Errorf("with %s denied, may add a source and store replies: %v, want %v", denied, got, want)
		}
	}
}

// A server that does not know restrictions must reject the request, whichever way it reads the body.
func TestRestrictionFailsClosed(t *testing.T) {
	for _, body := range []string{"", "text", "{}", `{"offset":1}`} {
		wrapped := (&Restriction{Owner: "u"}).Wrap([]byte(body))
		var q api.StreamInfoRequest
		if api.EmptyRequest(wrapped) || !api.IsObject(wrapped) || api.Decode(wrapped, &q) == nil || api.DecodeLenient(wrapped, &q) == nil {
			t.Errorf("%q would be served", wrapped)
		}
		if plain, x := Unwrap(wrapped); x.Owner != "u" || !json.Valid(plain) {
			t.Errorf("%q unwraps to %q, %+v", wrapped, plain, x)
		}
	}
	if r, _ := Parse(api.Prefix+"STREAM.RESTORE.KV_b", nil, (&Restriction{Declare: true}).Wrap(nil)); r.Declare {
		t.Error("a restore passes for a declaration")
	}
	if _, x := Unwrap([]byte("{}" + restrictionMark + "{")); x.Reads("$KV.b.k") || x.Lists("KV_b") || x.Owner == "" {
		t.Errorf("a malformed restriction permits something: %+v", x)
	}
}

func TestLinkDenyList(t *testing.T) {
	const hub = "$JS.hub.API."
	l := NewLink(broker.New().Account("$G"), []string{hub + "$KV.prices.>", hub + "$KV.b.locked", hub + "CONSUMER.>", hub + "STREAM.MSG.>", hub + "DIRECT.GET.KV_secrets.>"})
	for request, refused := range map[string]bool{
		"CLEAT.DELETE.KV_prices.$KV.prices.>": true, "CLEAT.DELETE.KV_b.$KV.b.*": true, "CLEAT.DELETE.KV_b.$KV.b.tmp.>": false,
		"CLEAT.RANGE.KV_secrets.$KV.secrets.>": true, "CLEAT.AT.KV_secrets.$KV.secrets.k": true, "CLEAT.RANGE.KV_prices.$KV.prices.>": false,
		"CLEAT.LEASE.GRANT.prices": true, "CLEAT.LEASE.REVOKE.prices.1": true, "CLEAT.UNKNOWN": true, "STREAM.INFO.KV_secrets": false,
	} {
		if got := l.Admit(hub+request, nil, nil).Refused; got != refused {
			t.Errorf("%s: refused is %t", request, got)
		}
	}
	if !l.Admit(hub+"$KV.b.k", header.Set(nil, "Nats-Rollup", "all"), nil).Refused {
		t.Error("a rollup removes a key that may not be written")
	}
	v := l.Admit(hub+"CLEAT.LEASE.REVOKE.b.1", header.Set(nil, HeaderScope, "only +$KV.b.* -$KV.b.mine"), nil)
	if may := ScopeIn(v.Header).Matcher(); v.Refused || !may("$KV.b.k") || may("$KV.b.locked") || may("$KV.b.mine") || may("$KV.b.k.1") {
		t.Errorf("the revocation has the header %q", v.Header)
	}
}

func TestUncheckedLeaf(t *testing.T) {
	const hub = "$JS.hub.API."
	link := func(cluster string, allow ...string) *Link {
		l := new(Link)
		l.Unchecked(clientWith(t, &auth.Subjects{Allow: allow}), cluster)
		return l
	}
	edge, named := link("edge", ">"), link("other", ">", hub+"CLEAT.RANGE.>")
	for _, request := range []string{api.RangeSubject, api.ReadAtSubject, api.DeleteKeysSubject} {
		subj := hub + request + "KV_b.$KV.b.>"
		if !edge.Admit(subj, nil, nil).Refused || named.Admit(subj, nil, nil).Refused != (request != api.RangeSubject) {
			t.Errorf("%s does not need a permission that names it", request)
		}
	}
	granted := edge.Admit(hub+"CLEAT.LEASE.GRANT.b", nil, nil)
	revoke := func(l *Link, hdr []byte) bool {
		return !l.Admit(hub+"CLEAT.LEASE.REVOKE.b."+api.LeaseID(LeaseNumber(0x0123456789abcdef, hdr), 1e9), nil, nil).Refused
	}
	if !revoke(edge, granted.Header) || revoke(named, granted.Header) || revoke(edge, nil) {
		t.Error("a lease is not bound to the leaf node through which it was granted")
	}
}

func TestLinkRefusesOnlyRepublishingAtDeniedSubjects(t *testing.T) {
	l := NewLink(broker.New().Account("$G"), []string{"*.internal.>", "$JS.hub.API.$KV.prices.>"})
	for to, refused := range map[string]bool{"changes.>": false, "changes.b.>": false, "app.internal.>": true, "$KV.prices.>": true, ">": true} {
		body := `{"subjects":["$KV.b.>"],"republish":{"src":"$KV.b.>","dest":"` + to + `"}}`
		if got := l.Admit("$JS.hub.API.STREAM.CREATE.KV_b", nil, []byte(body)).Refused; got != refused {
			t.Errorf("%s: refused is %t", to, got)
		}
	}
}
