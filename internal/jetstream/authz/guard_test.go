package authz

import (
	"bytes"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

// The check does not depend on a leaf connection, which may come up before the message is routed.
func TestGuardDecidesEveryForwardedRequest(t *testing.T) {
	p, err := auth.Compile(&auth.Rules{Publish: auth.Subjects{Deny: []string{"unrelated"}}})
	if err != nil {
		t.Fatal(err)
	}
	for _, forwards := range []bool{false, true} {
		a := guardedAccount(Guard{Forwards: func(string) bool { return forwards }})
		c := broker.NewStandIn(a, broker.Identity{Permissions: p}, broker.Traits{}, false)
		for _, k := range kinds {
			subj := api.Prefix + strings.NewReplacer("*", "KV_b", ">", "$KV.b.k").Replace(k.subject)
			if v := c.Admit(subj, nil, nil); v.Decided != forwards || v.Refused {
				t.Errorf("%s, forwarded %t: %+v", subj, forwards, v)
			}
		}
		relay := []byte(`{"config":{"deliver_subject":"$JS.API.STREAM.CREATE.M"}}`)
		if v := c.Admit(api.Prefix+"CONSUMER.CREATE.KV_b", nil, relay); v.Refused != forwards {
			t.Errorf("deliveries to the API, forwarded %t: %+v", forwards, v)
		}
	}
}

func TestKeepFlowsOnlyRestricts(t *testing.T) {
	sent := (&Restriction{KeepFlows: "reason"}).Wrap(nil)
	if _, x := Unwrap(sent); x.KeepFlows != "reason" || x.Declare || x.ReadOnly {
		t.Errorf("it arrives as %+v", x)
	}
	if _, x := Unwrap(bytes.ReplaceAll(sent, []byte("keep_flows"), []byte("unknown"))); !x.Declare || !x.ReadOnly {
		t.Errorf("an older server reads %+v", x)
	}
	if _, x := Unwrap((&Restriction{KeepFlows: "from the client", Declare: true}).Wrap(nil)); !x.Declare {
		t.Error("it has lifted Declare")
	}
}

func TestExtensionThatOmitsItsSecretsIsSafe(t *testing.T) {
	r, _ := Parse(api.Prefix+api.DeleteKeysSubject+"KV_b.$KV.b.k", nil, nil)
	writer := senderWith(permissions(t, nil, "allow:write:b:>"), guardedAccount(Guard{}), "")
	if refused := writer.Decide(&r); refused != nil {
		t.Fatal(refused)
	}
	r.kind = new(*r.kind)
	r.kind.secrets = 0
	if request, reply := r.Secret(); r.Declared() || !request || !reply || writer.Decide(&r) == nil {
		t.Error("the request counts as declared, is audited in full, or needs no permission to read")
	}
}

func TestLinkNamesBucketOfWrites(t *testing.T) {
	for request, want := range map[string]string{
		"CLEAT.INCR.b.k": "b", "CLEAT.DELETE.KV_b.$KV.b.>": "b", "CLEAT.LEASE.REVOKE.b.1": "b", "CLEAT.RANGE.KV_b.$KV.b.>": "", "STREAM.CREATE.KV_b": "",
	} {
		if got := new(Link).Writes(api.Prefix + request); got != want {
			t.Errorf("%s: %q, want %q", request, got, want)
		}
	}
}
