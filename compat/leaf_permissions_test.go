package compat

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// A restricted user gets the same answers on every route to a hub that does not know the user.
func TestSecurityLeafDecidesLikeHub(t *testing.T) {
	t.Parallel()
	user := func(name, api, put string) string {
		return fmt.Sprintf(`{user: %s, password: pw, permissions: {publish: {deny: ["%[3]s$KV.shop.secret", "%[2]sDIRECT.GET.KV_shop.$KV.shop.secret",
			"%[2]sDIRECT.GET.KV_shop", "%[2]sSTREAM.MSG.GET.KV_shop", "%[2]sCONSUMER.>", "%[2]s$KV.shop.secret"]}}}`, name, api, put)
	}
	accounts := func(store, api, put string) string {
		return fmt.Sprintf(`accounts {
			A { %s users: [{user: admin, password: pw}, %s], exports: [{service: "$JS.>"}, {service: "$KV.>"}] }
			B { users: [%s], imports: [{service: {account: A, subject: "%s>"}, to: "api.>"}, {service: {account: A, subject: "%s$KV.>"}, to: "put.$KV.>"}] } }`,
			store, user("app", "$JS.API.", ""), user("importer", "api.", "put."), api, put)
	}
	const empty, plain, named = `default_js_domain { A: "" }`, "$JS.API.", "$JS.hub.API."
	hubPort, edgePort := leafPort(t), leafPort(t)
	remote := fmt.Sprintf(`remotes: [{url: "nats-leaf://admin:pw@%s", account: A}]`, hubPort)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", hubPort), accounts("jetstream: enabled,", plain, ""), empty)
	edge := leafServer(t, "edge", nil, fmt.Sprintf("listen: %q, %s", edgePort, remote), accounts("", plain, ""), empty)
	outer := leafServer(t, "outer", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://app:pw@%s", account: A}]`, edgePort), accounts("", plain, ""), empty)

	const shop = `{"name":"KV_shop","subjects":["$KV.shop.>"],"allow_direct":true,"allow_rollup_hdrs":true,"allow_msg_schedules":true,` +
		`"republish":{"src":"$KV.shop.>","dest":"%s.>"},"description":"%s"}`
	const mirror = `{"name":"%s","mirror":{"name":"KV_shop"}}`
	admin := hub.Connect(t, nats.UserInfo("admin", "pw"))
	for _, m := range [][2]string{{plain + "STREAM.CREATE.KV_shop", fmt.Sprintf(shop, "out", "")}, {plain + "STREAM.CREATE.THEIRS", fmt.Sprintf(mirror, "THEIRS")}} {
		wantAPIError(t, requestAPI(t, admin, &nats.Msg{Subject: m[0], Data: []byte(m[1])}, nil), nil)
	}
	for route, r := range map[string]struct {
		server         *process.Server
		user, api, put string
	}{
		"hub":                      {hub, "app", plain, ""},
		"import at the hub":        {hub, "importer", "api.", "put."},
		"empty domain":             {edge, "app", plain, ""},
		"name of the empty domain": {edge, "app", named, named},
		"leaf of a leaf":           {outer, "admin", plain, ""},
		"import of empty domain":   {edge, "importer", "api.", "put."},
		"import of named domain":   {leafServer(t, "named", nil, remote, accounts("", named, named)), "importer", "api.", "put."},
		"import of default domain": {leafServer(t, "default", nil, remote, accounts("", plain, ""), "default_js_domain { A: hub }"), "importer", "api.", "put."},
	} {
		t.Run(route, func(t *testing.T) {
			nc := r.server.Connect(t, nats.UserInfo(r.user, "pw"))
			for _, subj := range []string{r.api + "STREAM.INFO.KV_shop", r.put + "$KV.shop.open"} {
				eventually(t, "the route is up", func() bool {
					_, err := nc.RequestWithContext(attemptContext(t), subj, nil)
					return err == nil
				})
			}
			for _, c := range []struct {
				subject, body string
				header        nats.Header
				allowed       bool
			}{
				{subject: r.api + "STREAM.CREATE.M", body: fmt.Sprintf(mirror, "M")},
				{subject: r.api + "STREAM.CREATE.M", body: `{"name":"M","sources":[{"name":"KV_shop"}]}`},
				{subject: r.api + "STREAM.CREATE.M", body: `{"name":"M","mirror":{"name":"KV_shop","external":{"api":"$JS.hub.API"}}}`},
				{subject: r.api + "STREAM.UPDATE.KV_shop", body: fmt.Sprintf(shop, "mine", "")},
				{subject: r.api + "STREAM.UPDATE.KV_shop", body: fmt.Sprintf(shop, "out", route), allowed: true},
				{subject: r.api + "STREAM.CREATE.THEIRS", body: fmt.Sprintf(mirror, "THEIRS"), allowed: true},
				{subject: r.api + "STREAM.CREATE.OPEN", body: `{"name":"OPEN","mirror":{"name":"KV_shop","filter_subject":"$KV.shop.open"}}`, allowed: true},
				{subject: r.api + "STREAM.DELETE.OPEN", allowed: true},
				{subject: r.api + "CLEAT.RANGE.KV_shop.$KV.shop.open", allowed: true},
				{subject: r.api + "CLEAT.INCR.shop.n", allowed: true},
				{subject: r.put + "$KV.shop.open", header: nats.Header{"Nats-Rollup": {"sub"}}, allowed: true},
				{subject: r.api + "CLEAT.RANGE.KV_shop.$KV.shop.>"},
				{subject: r.api + "CLEAT.DELETE.KV_shop.$KV.shop.>"},
				{subject: r.api + "CLEAT.INCR.shop.secret"},
				{subject: r.put + "$KV.shop.open", header: nats.Header{"Nats-Rollup": {"all"}}},
				{subject: r.put + "$KV.shop.job", header: nats.Header{
					"Nats-Schedule": {"@every 1s"}, "Nats-Schedule-Target": {"$KV.shop.open"}, "Nats-Schedule-Source": {"$KV.shop.secret"}}},
			} {
				refused := requestAPI(t, nc, &nats.Msg{Subject: c.subject, Header: c.header, Data: []byte(c.body)}, nil)
				if (refused == nil) != c.allowed {
					t.Errorf("%s %v %s: error %v", c.subject, c.header, c.body, refused)
				}
			}
		})
	}
}

// A route that refuses an increment may drop the fallback's put. The tool must still report the refusal.
func TestSecurityRefusedIncrementIsDefinite(t *testing.T) {
	t.Parallel()
	at := leafPort(t)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at), `accounts {
		A { jetstream: enabled, exports: [{service: "$JS.API.>"}], users: [{user: admin, password: pw},
			{user: link, password: pw, permissions: {publish: {deny: "$KV.shop.n"}}},
			{user: swaps, password: pw, permissions: {publish: {deny: "$JS.API.CLEAT.>"}}, kv: [{bucket: shop, allow: [read, write]}]}] }
		B { users: [{user: importer, password: pw}], imports: [{service: {account: A, subject: "$JS.API.>"}, to: "api.>"}] } }`)
	edge := leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://link:pw@%s"}]`, at))
	withSecret(t, hub.Connect(t, nats.UserInfo("admin", "pw")))
	nc := edge.Connect(t)
	eventually(t, "the hub is reachable", func() bool { return succeeds(nc, "$JS.hub.API.STREAM.INFO.KV_shop", nil) })
	for route, want := range map[string]string{
		edge.Addr + " --js-domain hub":                     "may not write the key n",
		"importer:pw@" + hub.Addr + " --js-api-prefix api": "may not write the key n",
		"swaps:pw@" + hub.Addr:                             "4711\n",
	} {
		out, _ := exec.Command(cleatBinary(t), strings.Fields("--no-context --timeout 10s -s "+route+" kv incr shop n 4711")...).CombinedOutput()
		if !strings.Contains(string(out), want) || strings.Contains(string(out), "twice") {
			t.Errorf("%s: %s", route, out)
		}
	}
}
