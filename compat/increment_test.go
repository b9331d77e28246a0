package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

const (
	incrementWay = "increment"
	smallNumber  = "An increment stores at most 20 digits, which is below this table's limit. It passes the same check as a put."
)

// Counters exceed a limit only together, so they would fill a server that other cells share.
func init() {
	for _, g := range admissionGuards {
		if g.server != "" {
			admissionCell(incrementWay, g.name, func(t *testing.T) {
				g.probe(newGuardSite(t, g).cell(t, slices.IndexFunc(waysIn, func(w *wayIn) bool { return w.name == incrementWay })))
			})
		}
	}
}

// sendByIncrement stores the size as the messages of enough counters, of which key is the last.
func sendByIncrement(c *guardCell, key string, size int) {
	request := api.IncrementRequest{Message: strings.Repeat("m", min(size, api.MessageBytesMax))}
	for i := range size / api.MessageBytesMax {
		c.call(fmt.Sprint(api.IncrementSubject, "t.filler.", i), request)
	}
	c.call(api.IncrementSubject+"t."+key, request)
}

// incrementsOverRoute is a row of the route matrix. It pipelines puts and increments of one key.
func incrementsOverRoute(t *testing.T, b extendedBucket) {
	const pairs = 50
	prefix, _, _ := strings.Cut(b.putPrefix, "$KV.")
	if prefix == "" {
		prefix = api.Prefix
	}
	inbox := b.nc.NewInbox()
	replies, err := b.nc.SubscribeSync(inbox)
	must(t, err)
	defer replies.Unsubscribe()
	for i := range pairs {
		must(t, b.nc.Publish(b.putPrefix+"counter", fmt.Append(nil, 10*i)))
		must(t, b.nc.PublishRequest(prefix+api.IncrementSubject+b.route.name+".counter", inbox, nil))
	}
	var got, want []string
	for i := range pairs {
		m, err := replies.NextMsg(wait)
		must(t, err)
		_, value, _ := strings.Cut(string(m.Data), `"value":`)
		value, _, _ = strings.Cut(value, ",")
		got, want = append(got, value), append(want, fmt.Sprint(10*i+1))
	}
	slices.Sort(got)
	slices.Sort(want)
	equal(t, "values", fmt.Sprint(got), fmt.Sprint(want))
	b.expect(t, "counter", fmt.Sprint(10*pairs-9))
}

// A user needs both permissions, on the bucket's own server and on a leaf node, however that addresses the hub.
func TestSecurityIncrementNeedsReadAndWrite(t *testing.T) {
	t.Parallel()
	users := func(api, put string) string {
		subjects := func(name string, allowed ...string) string {
			return fmt.Sprintf(`{user: %s, password: pw, permissions: {publish: ["%s.CLEAT.>", "%s"]}}`, name, api, strings.Join(allowed, `", "`))
		}
		get := api + ".DIRECT.GET.KV_b.$KV.b.n"
		return "users: [" + strings.Join([]string{"{user: admin, password: pw}",
			subjects("subjects-both", put+"$KV.b.n", get), subjects("subjects-read", get), subjects("subjects-write", put+"$KV.b.n"),
			"{user: grants-both, password: pw, kv: [{bucket: b, keys: n, allow: [read, write]}]}",
			"{user: grants-read, password: pw, kv: [{bucket: b, allow: [read]}]}",
			"{user: grants-write, password: pw, kv: [{bucket: b, allow: [write]}]}"}, ", ") + "]"
	}
	at := leafPort(t)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at),
		"accounts { A { jetstream: enabled, "+users("$JS.API", "")+` } }, default_js_domain { A: "" }`)
	edge := func(name, accountUsers, more string) *process.Server {
		return leafServer(t, name, nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://admin:pw@%s", account: A}]`, at), "accounts { A { "+accountUsers+" } }", more)
	}
	js, err := jetstream.New(hub.Connect(t, nats.UserInfo("admin", "pw")))
	must(t, err)
	kv, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "b"})
	must(t, err)
	allowed := 0
	for name, site := range map[string]struct {
		server *process.Server
		prefix string
	}{
		"hub":            {hub, api.Prefix},
		"domain":         {edge("domain", users("$JS.hub.API", "$JS.hub.API."), ""), "$JS.hub.API."},
		"default domain": {edge("default", users("$JS.hub.API", "$JS.hub.API."), "default_js_domain { A: hub }"), api.Prefix},
		"empty domain":   {edge("empty", users("$JS.API", ""), `default_js_domain { A: "" }`), api.Prefix},
	} {
		request := site.prefix + api.IncrementSubject + "b.n"
		admin := site.server.Connect(t, nats.UserInfo("admin", "pw"))
		eventually(t, name+" reaches the hub", func() bool { return succeeds(admin, request, api.IncrementRequest{Probe: true}) })
		for _, user := range []string{"subjects-read", "subjects-write", "subjects-both", "grants-read", "grants-write", "grants-both"} {
			nc := site.server.Connect(t, nats.UserInfo(user, "pw"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
			if strings.HasSuffix(user, "both") {
				equal(t, name+": "+user, succeeds(nc, request, struct{}{}), true)
				allowed++
			} else if m, err := nc.Request(request, nil, time.Second/4); err == nil && !strings.Contains(string(m.Data), `"code":403`) {
				t.Errorf("%s: %s got %s", name, user, m.Data)
			}
			if strings.HasSuffix(user, "read") { // The other extension requests are checked on the same routes.
				m, err := nc.Request(site.prefix+api.DeleteKeysSubject+"KV_b.$KV.b.n", []byte("{}"), time.Second/4)
				if err == nil && !strings.Contains(string(m.Data), `"code":403`) {
					t.Errorf("%s: the delete of %s got %s", name, user, m.Data)
				}
			}
		}
	}
	e, err := kv.Get(testContext(t), "n")
	must(t, err)
	equal(t, "the counter", string(e.Value()), fmt.Sprint(allowed))
}
