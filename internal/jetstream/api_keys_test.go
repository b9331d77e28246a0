package jetstream

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

func askKeys[R any](s *server, kind, filter string, req any) (reply R) {
	s.t.Helper()
	body, err := json.Marshal(req)
	if err == nil {
		err = json.Unmarshal([]byte(s.ok(apiPrefix+kind+"KV_b.$KV.b."+filter, string(body)).data), &reply)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return reply
}

// Pages and deletes by filter agree with a map on every engine.
func TestKeyRequestsMatchAModel(t *testing.T) {
	for _, engine := range []string{"", `"storage":"memory",`, `"metadata":{"cleat.storage":"rocksdb"},`} {
		s := startServer(t, nil)
		s.create(keyBucket("b", engine))
		random, model := rand.New(rand.NewPCG(1, 2)), map[string]string{}
		pick := func(all ...string) string { return all[random.IntN(len(all))] }
		for step := range 200 {
			key := pick("a", "a-", "b") + pick("", ".x", ".y", ".x.z")
			filter := pick(">", "a.>", "*.x", "*", "b.x", "c.>")
			matching := slices.DeleteFunc(slices.Sorted(maps.Keys(model)), func(k string) bool { return !subject.Match(filter, k) })
			switch n := random.IntN(20); {
			case n < 11:
				model[key] = fmt.Sprint(step)
				s.request("$KV.b."+key, "", model[key])
			case n < 13:
				delete(model, key)
				s.request("$KV.b."+key, string(kv.Operation(n-10).Header()), "")
			case n < 14:
				count := askKeys[api.DeleteKeysResponse](s, api.DeleteKeysSubject, filter, api.DeleteKeysRequest{DryRun: true})
				s.request("$KV.b."+key, "", "late") // It is written after the count, so it stays.
				done := askKeys[api.DeleteKeysResponse](s, api.DeleteKeysSubject, filter, api.DeleteKeysRequest{Revision: count.Revision})
				counted := len(matching)
				matching = slices.DeleteFunc(matching, func(k string) bool { return k == key })
				if int(count.Keys) != counted || int(done.Keys) != len(matching) {
					t.Fatalf("%s step %d: counted %d of %d and deleted %d of %d", engine, step, count.Keys, counted, done.Keys, len(matching))
				}
				maps.DeleteFunc(model, func(k, _ string) bool { return slices.Contains(matching, k) })
				model[key] = "late"
			default:
				var got []string
				for req := (api.RangeRequest{After: key, Limit: 1 + n%3, MaxBytes: n % 2 * 250, Values: true}); req.After != ""; {
					page := askKeys[api.RangeResponse](s, api.RangeSubject, filter, req)
					for _, k := range page.Keys {
						got = append(got, k.Key)
						if string(k.Value) != model[k.Key] || len(page.Keys) > req.Limit || k.Revision > page.Revision {
							t.Fatalf("%s step %d: %+v gives %+v", engine, step, req, page)
						}
					}
					names := askKeys[api.RangeResponse](s, api.RangeSubject, filter, api.RangeRequest{After: req.After, Limit: len(page.Keys)})
					same := func(a, b api.RangeKey) bool {
						return a.Key == b.Key && a.Revision == b.Revision && a.Created.Equal(b.Created)
					}
					if !slices.EqualFunc(names.Keys, page.Keys, same) {
						t.Fatalf("%s step %d: %+v gives %+v, but without values %+v", engine, step, req, page, names)
					}
					req.After = page.Next
				}
				if want := slices.DeleteFunc(matching, func(k string) bool { return k <= key }); !slices.Equal(got, want) {
					t.Fatalf("%s step %d: %s after %s gives %v, want %v", engine, step, filter, key, got, want)
				}
			}
		}
	}
}

// A watcher of few keys among many gets its initial values from batch loads on this engine.
func TestSparseWatcherOnRocksDB(t *testing.T) {
	s := startServer(t, nil)
	s.create(keyBucket("b", `"metadata":{"cleat.storage":"rocksdb"},`))
	const keys, every = 1500, 10
	for i := range keys {
		s.request(fmt.Sprintf("$KV.b.%d.%d", i%every, i), "", fmt.Sprint(i))
	}
	for _, headersOnly := range []bool{false, true} {
		name := fmt.Sprint(headersOnly)
		messages, _ := s.listen(name)
		s.consumer(name, fmt.Sprintf(`{"deliver_policy":"last_per_subject","filter_subject":"$KV.b.0.*","deliver_subject":%q,"headers_only":%s}`, name, name))
		for i := 0; i < keys; i += every {
			m, value := next(t, messages), fmt.Sprint(i)
			ok := m.data == value
			if headersOnly {
				ok = m.data == "" && strings.Contains(m.header, fmt.Sprintf("Nats-Msg-Size: %d\r\n", len(value)))
			}
			if !ok || m.subject != "$KV.b.0."+value {
				t.Fatalf("headers only %v: key %d is %+v", headersOnly, i, m)
			}
		}
	}
}

func TestDeleteByFilterContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", audited))
		step := stream.StepSizesOf(s.cluster.Stream("$G", "KV_b").Config()).Markers
		const keys = stream.DeletePageKeys + 5
		for i := range keys {
			s.publish(fmt.Sprintf("$KV.b.k.%04d", i), "", "v")
		}
		time.Sleep(time.Second)
		first := askKeys[api.DeleteKeysResponse](s, api.DeleteKeysSubject, "k.*", api.DeleteKeysRequest{Message: "why"})
		rest := askKeys[api.DeleteKeysResponse](s, api.DeleteKeysSubject, "k.*", api.DeleteKeysRequest{After: first.Next, Revision: first.Revision})
		if first.Keys < 2*step || first.Keys > stream.DeletePageKeys || first.Next != fmt.Sprintf("k.%04d", first.Keys-1) ||
			first.Keys+rest.Keys != keys || rest.Next != "" {
			t.Errorf("the pages are %+v and %+v", first, rest)
		}
		s.restart()
		s.wantWriter("b", "k.0000", api.Writer{Account: "$G", Via: api.ViaServer})
		if h := s.newestHeader("b", "k.0000"); !strings.Contains(h, "Cleat-Message: why") || kv.OperationOf([]byte(h)) != kv.Delete {
			t.Errorf("the marker has the header %q", h)
		}
	})
}

func TestKeyRequestsNeedPermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", ""))
		s.request("$KV.b.cart.secret.x", "", "v")
		const list, remove = "$JS.API.CLEAT.RANGE.KV_b.$KV.b.", "$JS.API.CLEAT.DELETE.KV_b.$KV.b."
		err := s.opts.Broker.Share(map[string]broker.Sharing{
			"$G":   {Exports: []broker.Export{{Service: true, Subject: "$JS.API.CLEAT.>"}}},
			"PART": {Imports: []broker.Import{{Service: true, Account: "$G", Subject: list + "cart.*"}, {Service: true, Account: "$G", Subject: remove + ">"}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		most := s.user("$G", nil, []string{"$KV.b.cart.secret.>", "$JS.API.DIRECT.GET.KV_b.$KV.b.cart.secret.>"})
		part := s.user("PART", nil, nil)
		for _, c := range []struct {
			by               *user
			subj, body, want string
		}{
			{most, list + "cart.*", "", `"keys":[]`},
			{most, list + "cart.>", "", `"code":403`},
			{most, remove + "cart.*", "", `"keys":0`},
			{most, remove + "cart.>", "", `"code":403`},
			{most, remove + "*.*.x", `{"dry_run":true}`, `"code":403`},
			{part, list + "cart.*", "", `"keys":[]`},
			{part, list + "cart.>", "", `"code":403`},
			{part, remove + "cart.*", "", `"code":403`},
			{most, list + "a", `{"limit":10001}`, "limit must be"},
			{most, list + "a", `{"before":"x"}`, `"code":400`},
			{most, remove + "a", `{"message":"a\r\nCleat-Writer: x"}`, "one line"},
			{most, "$JS.API.CLEAT.RANGE.KV_b.cart.>", "", "must end in"},
			{most, "$JS.API.CLEAT.RANGE.KV_c.$KV.c.>", "", "stream not found"},
		} {
			if got := c.by.send(c.subj, "me.1", "", c.body); !strings.Contains(got, c.want) {
				t.Errorf("%s %s: %q, want %s", c.subj, c.body, got, c.want)
			}
		}
		if n := s.info("KV_b").State.LastSeq; n != 1 {
			t.Errorf("the last sequence is %d, want 1", n)
		}
	})
}

func TestKeyRequestsInOtherDomain(t *testing.T) {
	const hub = "$JS.hub.API."
	p, err := auth.Compile(&auth.Rules{Publish: auth.Subjects{Deny: []string{hub + "$KV.b.secret", hub + "DIRECT.GET.KV_b.$KV.b.secret"}}})
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range append(keyRoutes(), pastRoutes()...) {
		kind := strings.TrimSuffix(r.subject, "*.>")
		if subj := hub + kind + "KV_b.$KV.b."; !deniedAtEdge(p, subj+"*", "") || deniedAtEdge(p, subj+"tmp.>", "") {
			t.Errorf("%s does not follow the permissions of the keys", kind)
		}
	}
}
