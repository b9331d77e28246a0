package jetstream

import (
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/test/effort"
)

// configure sends a STREAM.CREATE or STREAM.UPDATE request, and returns its error code.
func (u *user) configure(t *testing.T, verb, config string) uint16 {
	t.Helper()
	var c struct{ Name string }
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		t.Fatal(err)
	}
	return u.code(t, apiPrefix+"STREAM."+verb+"."+c.Name, "", config)
}

func ordersWith(settings string) string { return `{"name":"ORDERS",` + settings + `}` }

// Each case is a series of updates of which only the last is refused.
func TestUpdatesCannotBeSplitToAvoidChecks(t *testing.T) {
	const (
		both      = `"subjects":["orders.mine.>","orders.secret.>"]`
		mine      = `"subjects":["orders.mine.>"]`
		republish = `,"republish":{"src":"orders.>","dest":"out.>"}`
		transform = `,"subject_transform":{"src":"orders.*.>","dest":"orders.mine.$1.>"}`
		filtered  = `"sources":[{"name":"MINE","filter_subject":"x.>"}]`
		stripped  = `"sources":[{"name":"MINE","subject_transforms":[{"src":"x.>","dest":">"}]}]`
		intoShop  = `,"republish":{"src":"cfg.>","dest":"$KV.shop.>"}`
	)
	limited := []string{
		"$JS.API.STREAM.UPDATE.*", "$JS.API.CONSUMER.CREATE.MINE", "$JS.API.DIRECT.GET.ORDERS.orders.mine.>",
		"$KV.shop.mine.>", "orders.mine.>", "x.>", "out.>",
	}
	for _, c := range []struct {
		name        string
		allow, deny []string
		orders      string
		updates     []string
	}{
		{"a source changes but keeps its key", limited, nil, both, []string{shopWith(filtered), shopWith(stripped)}},
		{"a running source keeps its transform", limited, nil, stripped, []string{ordersWith(both + "," + filtered)}},
		{"a subject returns to a republish", limited, nil, both, []string{ordersWith(mine + republish), ordersWith(both + republish)}},
		{"a subject returns to a transform", limited, nil, both, []string{ordersWith(mine + transform), ordersWith(both + transform)}},
		{"a denied subject is released", limited, []string{"orders.secret.>"}, both, []string{ordersWith(mine)}},
		{
			"an administrator feeds a republish", []string{"$JS.API.>", "$KV.shop.mine.>"}, nil, `"subjects":["cfg.a"]` + intoShop,
			[]string{ordersWith(`"subjects":["cfg.a","cfg.secret"]` + intoShop)},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, nil)
				s.create(`{"name":"MINE","subjects":["x.>"]}`)
				s.create(keyBucket("shop", ""))
				s.create(ordersWith(c.orders))
				u := s.user("$G", c.allow, c.deny)
				for i, config := range c.updates {
					var want uint16
					if i == len(c.updates)-1 {
						want = api.ErrInvalidConfig.ErrCode
					}
					if got := u.configure(t, "UPDATE", config); got != want {
						t.Errorf("%s: error %d, want %d", config, got, want)
					}
				}
			})
		})
	}
}

// A client that reads a configuration and writes it back needs no rights on its flow.
func TestUnchangedFlowIsNotChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, func(o *Options) { o.Domain = "hub" })
		s.create(`{"name":"A"}`)
		s.create(`{"name":"B"}`)
		s.create(`{"name":"KV_shop","subjects":["$KV.shop.>","in.*"],"republish":{"dest":"out.>"},
			"subject_transform":{"src":"in.*","dest":"$KV.shop.{{wildcard(1)}}"},
			"sources":[{"name":"A","opt_start_time":"2030-01-01T00:00:00+02:00"},{"name":"B","external":{"api":"$JS.hub.API"}}]}`)
		var info api.StreamInfo
		if err := json.Unmarshal([]byte(s.ok(apiPrefix+"STREAM.INFO.KV_shop", "").data), &info); err != nil {
			t.Fatal(err)
		}
		u := s.user("$G", []string{"$JS.API.STREAM.UPDATE.KV_shop"}, nil)
		for _, description := range []string{"as read", "in another order"} {
			info.Config.Description = description
			config, _ := json.Marshal(info.Config)
			if code := u.configure(t, "UPDATE", string(config)); code != 0 {
				t.Errorf("%s: error %d", description, code)
			}
			slices.Reverse(info.Config.Subjects)
			slices.Reverse(info.Config.Sources)
		}
	})
}

func TestCreatorsNeedNoRightsOnNewSubjects(t *testing.T) {
	const (
		stored  = `"subjects":["orders.>"],"subject_transform":{"src":"orders.>","dest":"stored.orders.>"}`
		sourced = `{"name":"KV_all","subjects":["$KV.all.>"],` +
			`"sources":[{"name":"KV_shop","subject_transforms":[{"src":"$KV.shop.>","dest":"$KV.all.>"}]}]}`
		create, remove = "$JS.API.STREAM.CREATE.*", "$JS.API.STREAM.DELETE.*"
	)
	refused := api.ErrInvalidConfig.ErrCode
	for _, c := range []struct {
		name         string
		allow, deny  []string
		verb, config string
		want         uint16
	}{
		{"producer", []string{create, "orders.>"}, nil, "CREATE", ordersWith(stored), 0},
		{"producer with a deny entry", []string{create, "orders.>"}, []string{"stored.*.secret"}, "CREATE", ordersWith(stored), refused},
		{"provisioner", []string{create}, nil, "CREATE", ordersWith(strings.Replace(stored, "stored.orders", "orders.v1", 1)), 0},
		{"operator", []string{"$JS.API.>"}, []string{remove}, "CREATE", sourced, 0},
		{"operator with a prefix", []string{"$JS.API.>", "$KV.all.mine.>"}, []string{remove}, "CREATE", sourced, refused},
		{"operator with a denied key", []string{"$JS.API.>"}, []string{remove, "$KV.all.secret"}, "CREATE", sourced, refused},
		// CreateOrUpdateKeyValue creates the bucket only after this error.
		{"operator who tries an update first", []string{"$JS.API.>"}, []string{remove}, "UPDATE", sourced, api.ErrStreamNotFound.ErrCode},
		{
			"operator and an existing bucket", []string{"$JS.API.>"}, []string{remove}, "UPDATE",
			shopWith(`"sources":[{"name":"OPEN"}]`), 0,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, nil)
				s.create(keyBucket("shop", ""))
				s.create(`{"name":"OPEN"}`)
				if got := s.user("$G", c.allow, c.deny).configure(t, c.verb, c.config); got != c.want {
					t.Errorf("error %d, want %d", got, c.want)
				}
			})
		})
	}
}

// flowModel generates configurations of a stream whose subjects begin with prefix, and follows single messages through
// them. The user may neither read nor write the subject prefix.secret.k, nor write the bucket "other".
type flowModel struct {
	*rand.Rand
	prefix string
}

// mutate replaces one of the settings that move messages.
func (m flowModel) mutate(cfg api.StreamConfig) api.StreamConfig {
	pick := func(from ...string) []string {
		return strings.Fields(strings.ReplaceAll(from[m.IntN(len(from))], "P", m.prefix))
	}
	switch m.IntN(4) {
	case 0:
		cfg.Subjects = pick("P.>", "P.> in.>", "P.> in.mine.>", "P.mine.>", "P.mine.> in.>", "P.mine.> P.secret.>")
	case 1:
		cfg.SubjectTransform = nil
		if t := pick("", "P.*.k P.mine.$1", "P.mine.> P.secret.>", "P.mine.k P.mine.j", "in.> P.>", "P.secret.> in.>"); len(t) > 0 {
			cfg.SubjectTransform = &api.SubjectTransform{Source: t[0], Destination: t[1]}
		}
	case 2:
		cfg.Republish = nil
		if r := pick("", "> out.>", "P.> out.>", "P.mine.> out.>", "in.> out.>", "in.> $KV.other.>"); len(r) > 0 {
			cfg.Republish = &api.Republish{Source: r[0], Destination: r[1]}
		}
	default:
		switch t := pick("", "x.>", "in.>", ">", "x.> >", "x.> P.mine.>", "x.> P.>", "x.> in.>"); len(t) {
		case 0:
			cfg.Sources = nil
		case 1:
			cfg.Sources = []*api.StreamSource{{Name: "MINE", FilterSubject: t[0]}}
		default:
			cfg.Sources = []*api.StreamSource{{Name: "MINE", SubjectTransforms: []api.SubjectTransform{{Source: t[0], Destination: t[1]}}}}
		}
	}
	return cfg
}

// exposures returns the forbidden effects that a configuration makes possible, each with the message that has it.
func (m flowModel) exposures(cfg *api.StreamConfig) map[string]bool {
	secret, found := m.prefix+".secret.k", make(map[string]bool)
	apply := func(source, destination, subj string) string {
		if t, err := subject.NewTransform(source, destination); err == nil {
			if to, ok := t.Apply(subj, 0); ok {
				return to
			}
		}
		return subj
	}
	listens := func(subj string) bool { return api.SubjectsOverlap(cfg.Subjects, []string{subj}) }
	follow := func(sent, subj string) {
		if t := cfg.SubjectTransform; t != nil {
			subj = apply(t.Source, t.Destination, subj)
		}
		out := ""
		if r := cfg.Republish; r != nil {
			out = apply(r.Source, r.Destination, subj)
		}
		switch {
		case sent == secret:
			if strings.HasPrefix(subj, m.prefix+".mine.") || strings.HasPrefix(out, "out.") {
				found["read "+secret] = true
			}
		case subj == secret && listens(secret):
			found["write "+secret+" by "+sent] = true
		case strings.HasPrefix(out, "$KV.other."):
			found["write "+out+" by "+sent] = true
		}
	}
	for _, subj := range []string{secret, m.prefix + ".mine.k", "in.mine.k", "in.secret.k", "x.secret.k", "x." + secret} {
		if listens(subj) {
			follow(subj, subj)
		}
		for _, o := range cfg.Sources { // The user can store any subject in MINE.
			switch t := o.SubjectTransforms; {
			case !subject.Match(o.Filters()[0], subj):
			case len(t) > 0:
				follow("MINE "+subj, apply(t[0].Source, t[0].Destination, subj))
			default:
				follow("MINE "+subj, subj)
			}
		}
	}
	return found
}

// No series of accepted updates lets a user read or write a subject that the initial configuration kept from that user.
func TestUpdatesNeverExposeDeniedKeys(t *testing.T) {
	series, updates := effort.Pick(8, 25), 30
	for name, prefix := range map[string]string{"KV_shop": "$KV.shop", "ORDERS": "orders"} {
		own := []string{prefix + ".mine.>", "in.>", "x.>", "out.>"}
		get := "$JS.API.DIRECT.GET." + name + "."
		for role, rights := range map[string][2][]string{
			"allow list": {append([]string{"$JS.API.STREAM.UPDATE.*", "$JS.API.CONSUMER.CREATE.MINE", get + own[0], get + "in.>"}, own...)},
			"deny list": {nil, {
				prefix + ".secret.>", "$KV.other.>", get + prefix + ".secret.>",
				"$JS.API.DIRECT.GET." + name, "$JS.API.CONSUMER.*." + name,
				"$JS.API.CONSUMER.*." + name + ".>", "$JS.API.*.*.*." + name, "$JS.API.CONSUMER.*.*." + name + ".>",
			}},
			"administrator": {append([]string{"$JS.API.>"}, own...)},
		} {
			t.Run(name+" "+role, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := startServer(t, nil)
					s.create(`{"name":"MINE","subjects":["x.>"]}`)
					s.create(keyBucket("other", ""))
					s.create(`{"name":"` + name + `"}`)
					admin, u := s.user("$G", nil, nil), s.user("$G", rights[0], rights[1])
					m := flowModel{rand.New(rand.NewPCG(1, 2)), prefix}
					accepted := 0
					step := func(by *user, cfg *api.StreamConfig) bool {
						next := m.mutate(*cfg)
						if m.IntN(2) == 0 {
							next = m.mutate(next)
						}
						config, _ := json.Marshal(next)
						if by.configure(t, "UPDATE", string(config)) != 0 {
							return false
						}
						*cfg = next
						return true
					}
					for range series {
						cfg := api.StreamConfig{Name: name, Subjects: []string{prefix + ".>"}}
						s.ok(apiPrefix+"STREAM.UPDATE."+name, `{"name":"`+name+`","subjects":["`+prefix+`.>"]}`)
						step(admin, &cfg)
						initial := m.exposures(&cfg)
						for range updates {
							before, _ := json.Marshal(cfg)
							if !step(u, &cfg) {
								continue
							}
							accepted++
							for _, e := range slices.Sorted(maps.Keys(m.exposures(&cfg))) {
								// An administrator may read every stream, and write those that are not buckets.
								if !initial[e] && (role != "administrator" || strings.HasPrefix(e, "write $KV.")) {
									after, _ := json.Marshal(cfg)
									t.Fatalf("the user can %s after the update\nfrom %s\nto %s", e, before, after)
								}
							}
						}
					}
					if accepted < series*updates/10 {
						t.Errorf("only %d updates were accepted", accepted)
					}
				})
			})
		}
	}
}
