package jetstream

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
)

// importAPI lets the account B send these API requests of the account $G, with the prefix "far.".
func (s *server) importAPI(requests string) {
	s.t.Helper()
	err := s.opts.Broker.Share(map[string]broker.Sharing{
		"$G": {Exports: []broker.Export{{Subject: apiPrefix + requests, Service: true}}},
		"B":  {Imports: []broker.Import{{Account: "$G", Subject: apiPrefix + requests, To: "far." + requests, Service: true}}},
	})
	if err != nil {
		s.t.Fatal(err)
	}
}

// deniedAtEdge reports whether a user's own server refuses a request to another domain.
func deniedAtEdge(p *auth.Permissions, subj, body string) bool {
	c := broker.NewStandIn(broker.New().Account("$G"), broker.Identity{Permissions: p}, broker.Traits{}, false)
	return authz.Guard{}.Admit(c, subj, nil, []byte(body)).Refused
}

// A request type without a declaration in package authz is refused for every restricted sender.
func TestEveryRequestIsDeclared(t *testing.T) {
	literal := strings.NewReplacer("*", "KV_b", ">", "$KV.b.k")
	for _, r := range routes() {
		subj := api.Prefix + literal.Replace(r.subject)
		request, _ := authz.Parse(subj, nil, nil)
		if r.servers {
			request = authz.ParseFromPeer(subj, nil)
		} else if !request.Declared() {
			t.Errorf("%s does not declare its action, keys and secrets in authz.kinds", r.subject)
		}
		if strings.Contains(r.subject, "*") && !r.decides && request.Stream() == "" {
			t.Errorf("%s does not declare its stream in package authz", r.subject)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		r := &route{subject: "CLEAT.NEW.*", kind: "test", handle: (*call).success, decides: true}
		a := s.service.accountOf("$G")
		a.broker.Subscribe(api.Prefix+r.subject, "", func(m *broker.Msg) { a.dispatch(r, m) })
		if code := s.user("$G", nil, []string{"unrelated"}).code(t, api.Prefix+"CLEAT.NEW.b", "", ""); code != api.ErrKeysDenied.ErrCode {
			t.Errorf("a restricted user gets the error %d", code)
		}
		s.ok(api.Prefix+"CLEAT.NEW.b", "")
	})
}

func compileRules(t *testing.T, r auth.Rules) *auth.Permissions {
	t.Helper()
	p, err := auth.Compile(&r)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestDeniedKeyStaysHiddenThroughAnImport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", `"metadata":{"cleat.retain":"1h"},`))
		s.importAPI(">")
		u := s.user("B", nil, []string{"far.DIRECT.GET.KV_b.$KV.b.secret"})
		for _, read := range []string{api.RangeSubject, api.ReadAtSubject} {
			for filter, want := range map[string]uint16{"secret": api.ErrKeysDenied.ErrCode, ">": api.ErrKeysDenied.ErrCode, "open.>": 0} {
				if got := u.code(t, "far."+read+"KV_b.$KV.b."+filter, "", ""); got != want {
					t.Errorf("%s of %s: error %d, want %d", read, filter, got, want)
				}
			}
		}
	})
}

func TestStreamsCannotCaptureRepliesOfOthers(t *testing.T) {
	const hub = "$JS.hub.API."
	ownInbox := auth.Subjects{Allow: []string{"me.>", "_INBOX_app.>"}}
	rules := func(publish string) auth.Rules {
		return auth.Rules{Publish: auth.Subjects{Allow: []string{apiPrefix + publish, hub + publish}}, Subscribe: ownInbox}
	}
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.importAPI("STREAM.CREATE.S")
		creator, admin := compileRules(t, rules("STREAM.CREATE.S")), compileRules(t, rules(">"))
		userWith := func(p *auth.Permissions) *user {
			u := s.user("$G", nil, nil)
			u.Bind(u.Account(), broker.Identity{User: "u", Permissions: p}, u.Traits())
			return u
		}
		for subj, private := range map[string]bool{
			"_INBOX.>": true, "_INBOX_admin.>": true, "_INBOX.*.1": true, "*.*.1": true, "_R_.>": true, "$JSC.R.>": true,
			"$JS.SNAPSHOT.RESTORE.>": true, "$JS.far.API.$KV.b.>": true,
			"orders.>": false, "orders._INBOX.>": false, "$JS.EVENT.>": false, "$KV.b.>": false,
		} {
			config := `{"name":"S","no_ack":true,"subjects":["` + subj + `"]}`
			create := func(who string, u *user, prefix string, refused bool) {
				t.Helper()
				if code := u.code(t, prefix+"STREAM.CREATE.S", "", config); (code != 0) != refused {
					t.Errorf("%s, %s: error %d", who, subj, code)
				}
				s.request(apiPrefix+"STREAM.DELETE.S", "", "")
			}
			create("creator", userWith(creator), apiPrefix, private)
			create("importer", s.user("B", nil, nil), "far.", private)
			create("administrator", userWith(admin), apiPrefix, false)
			for p, want := range map[*auth.Permissions]bool{creator: private, admin: false} {
				if got := deniedAtEdge(p, hub+"STREAM.CREATE.S", config); got != want {
					t.Errorf("other domain, %s: denied is %t", subj, got)
				}
			}
		}
		if code := userWith(creator).configure(t, "CREATE", `{"name":"S","subjects":["_INBOX_app.log.>"]}`); code != 0 {
			t.Errorf("own inbox: error %d", code)
		}
	})
}
