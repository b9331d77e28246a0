package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
)

// keyUsers are users who may configure the bucket "shop" and read the stream OPEN.
var keyUsers = func() map[string]auth.Subjects {
	limitedTo := func(keys string) []string {
		return []string{
			"$JS.API.STREAM.*.KV_shop", "$JS.API.CONSUMER.CREATE.OPEN", "far.>", "out.>", keys, "$JS.API.DIRECT.GET.KV_shop." + keys,
		}
	}
	return map[string]auth.Subjects{
		"prefix": {Allow: limitedTo("$KV.shop.cart.>")},
		"whole":  {Allow: limitedTo("$KV.shop.>")},
		"admin":  {Allow: []string{"$JS.API.>", "far.>", "out.>"}},
		"denied": {Deny: []string{
			"$KV.shop.secret", "$JS.API.DIRECT.GET.KV_shop.$KV.shop.secret", "$JS.API.CONSUMER.CREATE.KV_shop.*.$KV.shop.secret",
			"$JS.API.DIRECT.GET.KV_shop", "$JS.API.STREAM.MSG.GET.KV_shop", "$JS.API.CONSUMER.CREATE.KV_shop",
			"$JS.API.CONSUMER.CREATE.KV_shop.*", "$JS.API.CONSUMER.DURABLE.CREATE.KV_shop.*",
		}},
	}
}()

// keySettings are settings of the bucket "shop". Those that reach the key "secret" need rights on the whole bucket.
var keySettings = []struct {
	setting string
	secret  bool
}{
	{`"subject_transform":{"src":"$KV.shop.cart.x","dest":"$KV.shop.cart.y"}`, false},
	{`"subject_transform":{"src":"$KV.*.cart.x","dest":"$KV.$1.cart.y"}`, false},
	{`"subject_transform":{"src":"$KV.shop.cart.x","dest":"$KV.shop.secret"}`, true},
	{`"subject_transform":{"src":"$KV.shop.cart.*","dest":"$KV.shop.{{ Wildcard(1) }}"}`, true},
	{`"subject_transform":{"src":"$KV.shop.cart.>","dest":"$KV.shop.>"}`, true},
	{`"subject_transform":{"src":"$KV.shop.secret","dest":"$KV.shop.cart.x"}`, true},
	{`"republish":{"src":"$KV.shop.cart.>","dest":"out.>"}`, false},
	{`"republish":{"src":"$KV.shop.>","dest":"out.>"}`, true},
	{`"republish":{"dest":"out.>","headers_only":true}`, true},
	{`"republish":{"src":"*.*.secret","dest":"out.x"}`, true},
	{`"sources":[{"name":"OPEN","filter_subject":"open.>"}]`, false},
	{`"sources":[{"name":"OPEN","subject_transforms":[{"src":"open.>","dest":"$KV.shop.cart.>"}]}]`, false},
	{`"sources":[{"name":"OPEN","subject_transforms":[{"src":"open.x","dest":"$KV.shop.secret"}]}]`, true},
	{`"sources":[{"name":"OPEN"}]`, true}, // An origin can hold any subject.
	// A message keeps its subject if the transform produces an empty token.
	{`"sources":[{"name":"OPEN","subject_transforms":[{"src":"$KV.shop.*","dest":"$KV.shop.cart.{{split(1,secret)}}"}]}]`, true},
	// An external origin need not obey the filter.
	{`"sources":[{"name":"X","filter_subject":"open.>","external":{"api":"far"}}]`, true},
}

func shopWith(setting string) string {
	return `{"name":"KV_shop","subjects":["$KV.shop.>"],` + setting + `}`
}

func (s *server) keyUser(name string) *user {
	return s.user("$G", keyUsers[name].Allow, keyUsers[name].Deny)
}

func TestSettingsNeedRightsOnKeys(t *testing.T) {
	for name := range keyUsers {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, nil)
				s.create(`{"name":"OPEN","subjects":["open.>"]}`)
				u := s.keyUser(name)
				for _, c := range keySettings {
					var want uint16
					if c.secret && (name == "prefix" || name == "denied") {
						want = api.ErrInvalidConfig.ErrCode
					}
					expect := func(want uint16, verb, body string) {
						t.Helper()
						got := u.code(t, apiPrefix+"STREAM."+verb+".KV_shop", "", body)
						if got == api.ErrMirrorConsumerSetup.ErrCode { // The stream's info reports an unreachable source.
							got = 0
						}
						if got != want {
							t.Errorf("%s %s: error %d, want %d", verb, body, got, want)
						}
					}
					if want != 0 {
						expect(want, "RESTORE", `{"config":`+shopWith(c.setting)+`}`)
					}
					expect(want, "CREATE", shopWith(c.setting))
					s.request(apiPrefix+"STREAM.DELETE.KV_shop", "", "")
					s.create(shopWith(`"description":"plain"`))
					expect(want, "UPDATE", shopWith(c.setting))
					s.request(apiPrefix+"STREAM.UPDATE.KV_shop", "", shopWith(c.setting))
					expect(0, "UPDATE", shopWith(c.setting+`,"allow_atomic":true`)) // The setting is unchanged.
					expect(0, "UPDATE", shopWith(`"description":"plain"`))
					s.ok(apiPrefix+"STREAM.DELETE.KV_shop", "")
				}
			})
		})
	}
}

func TestSettingsInOtherDomainNeedRightsOnKeys(t *testing.T) {
	const hub = "$JS.hub.API."
	inHub := func(subjects []string) (named []string) {
		for _, s := range subjects {
			if strings.HasPrefix(s, "$") {
				s = hub + strings.TrimPrefix(s, apiPrefix)
			}
			named = append(named, s)
		}
		return named
	}
	for name, rules := range keyUsers {
		p, err := auth.Compile(&auth.Rules{Publish: auth.Subjects{Allow: inHub(rules.Allow), Deny: inHub(rules.Deny)}})
		if err != nil {
			t.Fatal(err)
		}
		limited := name == "prefix" || name == "denied"
		denied := func(body string) bool {
			return deniedAtEdge(p, hub+"STREAM.UPDATE.KV_shop", body)
		}
		for _, c := range keySettings {
			if got := denied(shopWith(c.setting)); got != (c.secret && limited) {
				t.Errorf("%s, %s: denied is %t", name, c.setting, got)
			}
		}
		if got := denied(`{"name":"KV_shop","subjects":["$KV.shop.cart.>"]}`); got != limited {
			t.Errorf("%s, fewer subjects: denied is %t", name, got)
		}
		// The body has not been validated yet.
		denied(`{"subjects":["",".","a.>.b"],"sources":[null,{"subject_transforms":[{"src":"a..","dest":"$9"}]}],` +
			`"subject_transform":{"src":"a.*.*","dest":"$2"},"republish":{"src":"*.>","dest":"$1.>"}}`)
	}
}

// An update can reach a denied key without changing a transform or a republish setting.
func TestUpdatesNeedRightsOnKeys(t *testing.T) {
	const (
		harmless  = `"subject_transform":{"src":"$KV.shop.cart.x","dest":"$KV.shop.cart.y"}`
		transform = `"subject_transform":{"src":"open.*","dest":"$KV.shop.$1"}`
		republish = `"republish":{"src":"open.*","dest":"$KV.other.$1"}`
	)
	subjects := func(list, more string) string {
		return fmt.Sprintf(`{"name":"KV_shop","subjects":[%s],%s}`, list, more)
	}
	for _, c := range []struct {
		name, before, after string
		allowed             bool
	}{
		{"a subject is added", harmless, subjects(`"$KV.shop.>","in.x"`, harmless), true},
		{"a subject is added beside a forbidden transform", transform, subjects(`"$KV.shop.>","in.x"`, transform), false},
		{"a subject feeds the transform", transform, subjects(`"$KV.shop.>","open.secret"`, transform), false},
		{"a source feeds the transform", transform, shopWith(transform + `,"sources":[{"name":"OPEN","filter_subject":"open.>"}]`), false},
		{"a subject feeds the republish", republish, subjects(`"$KV.shop.>","open.k"`, republish), false},
		{"the keys are released", harmless, subjects(`"$KV.shop.cart.>"`, harmless), false},
		{"a restore is reopened", transform, shopWith(transform + `,"metadata":{"cleat.restoring":"parts"}`), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, nil)
				s.create(keyBucket("other", ""))
				s.create(shopWith(c.before))
				if code := s.keyUser("prefix").code(t, apiPrefix+"STREAM.UPDATE.KV_shop", "", c.after); (code == 0) != c.allowed {
					t.Errorf("error %d", code)
				}
			})
		})
	}
}

func TestPromotedMirrorNeedsRightsOnKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const republish = `"republish":{"dest":"out.>"}`
		s := startServer(t, nil)
		u := s.keyUser("prefix")
		s.create(`{"name":"OPEN","subjects":["open.>"]}`)
		if code := u.code(t, apiPrefix+"STREAM.CREATE.KV_shop", "", `{"name":"KV_shop","mirror":{"name":"OPEN"},`+republish+`}`); code != 0 {
			t.Fatalf("error %d", code)
		}
		if u.code(t, apiPrefix+"STREAM.UPDATE.KV_shop", "", shopWith(republish)) == 0 {
			t.Error("the bucket republishes keys that the user may not read")
		}
	})
}

// Access to the whole API does not widen a permission that names some of a bucket's keys.
func TestAdministratorWithAPrefix(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("shop", ""))
		u := s.user("$G", []string{"$JS.API.>", "$KV.shop.cart.>"}, nil)
		if u.code(t, apiPrefix+"STREAM.UPDATE.KV_shop", "", shopWith(`"subject_transform":{"src":"$KV.shop.cart.x","dest":"$KV.shop.secret"}`)) == 0 {
			t.Error("the transform was accepted")
		}
	})
}

// A producer needs no read permission to create its own stream, and a reader needs no write permission for a copy.
func TestOwnStreamsNeedNoFurtherRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("shop", ""))
		u := s.user("$G", []string{"$JS.API.STREAM.CREATE.*", "$JS.API.CONSUMER.CREATE.KV_shop", "in.>", "out.>"}, nil)
		for name, more := range map[string]string{
			"P":    `"subjects":["in.*"],"subject_transform":{"src":"in.*","dest":"in.{{partition(3,1)}}.$1"},"republish":{"dest":"out.>"}`,
			"KV_m": `"mirror":{"name":"KV_shop"},"republish":{"dest":"out.>"}`,
			"C":    `"sources":[{"name":"KV_shop","subject_transforms":[{"src":"$KV.shop.>","dest":"copy.>"}]}]`,
		} {
			if code := u.code(t, apiPrefix+"STREAM.CREATE."+name, "", `{"name":"`+name+`",`+more+`}`); code != 0 {
				t.Errorf("%s: error %d", more, code)
			}
		}
	})
}
