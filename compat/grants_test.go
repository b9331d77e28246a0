package compat

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/process"
)

const grantedUsers = `authorization { users: [
	{user: admin, password: pw}
	{user: whole, password: pw, kv: [{bucket: shop, allow: [read, write]}]}
	{user: prefix, password: pw, kv: [{bucket: shop, keys: "cart.>", allow: [read, write]}]}
	{user: except, password: pw, kv: [{bucket: "sh*", allow: [read, write]}, {bucket: shop, keys: secret, deny: [read, write]}]}
] }`

var shopConfig = jetstream.KeyValueConfig{Bucket: "shop", History: 5}

func connectJS(t *testing.T, s *process.Server, options ...nats.Option) jetstream.JetStream {
	t.Helper()
	js, err := jetstream.New(s.Connect(t, options...))
	must(t, err)
	return js
}

// openShop creates the bucket shop with the key secret, and another bucket.
func openShop(t *testing.T, admin jetstream.JetStream) jetstream.KeyValue {
	t.Helper()
	_, err := admin.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "other"})
	must(t, err)
	kv, err := admin.CreateKeyValue(testContext(t), shopConfig)
	must(t, err)
	_, err = kv.PutString(testContext(t), "secret", "hidden")
	must(t, err)
	return kv
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("error %v, want one with %q", err, text)
	}
}

// useShop runs the key operations of the Go client. others are the keys that the user sees besides its own.
func useShop(t *testing.T, js jetstream.JetStream, others []string) {
	t.Helper()
	ctx := testContext(t)
	_, err := js.CreateKeyValue(ctx, shopConfig)
	must(t, err)
	kv, err := js.CreateOrUpdateKeyValue(ctx, shopConfig)
	must(t, err)
	first, err := kv.Create(ctx, "cart.go", []byte("x"))
	must(t, err)
	_, err = kv.Update(ctx, "cart.go", []byte("y"), first)
	must(t, err)
	e, err := kv.GetRevision(ctx, "cart.go", first)
	must(t, err)
	equal(t, "the first value", string(e.Value()), "x")
	history, err := kv.History(ctx, "cart.go")
	must(t, err)
	equal(t, "the last value", string(history[len(history)-1].Value()), "y")
	keys, err := kv.Keys(ctx)
	must(t, err)
	equal(t, "keys", fmt.Sprint(slices.Sorted(slices.Values(keys))), fmt.Sprint(append([]string{"cart.go"}, others...)))
	must(t, kv.Purge(ctx, "cart.go"))
	must(t, kv.PurgeDeletes(ctx, jetstream.DeleteMarkersOlderThan(-1)))
	if others == nil {
		_, err = kv.Get(ctx, "secret")
		wantText(t, err, "may not read the key secret in bucket shop")
		wantText(t, kv.Delete(ctx, "secret"), "may not write the key secret in bucket shop")
	}
	_, err = js.UpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "shop"})
	wantText(t, err, "may not change the configuration of bucket shop")
	_, err = js.KeyValue(ctx, "other")
	wantText(t, err, "no grant on bucket other")
	must(t, js.Conn().LastError())
}

// The official clients and the nats tool work with one grant and their default options.
func TestSecurityGrantsWithOfficialClients(t *testing.T) {
	t.Parallel()
	s := process.New(t, grantedUsers)
	openShop(t, connectJS(t, s, nats.UserInfo("admin", "pw")))
	for user, others := range map[string][]string{"whole": {"secret"}, "prefix": nil, "except": nil} {
		t.Run("go "+user, func(t *testing.T) { useShop(t, connectJS(t, s, nats.UserInfo(user, "pw")), others) })
		t.Run("js "+user, func(t *testing.T) {
			if _, err := os.Stat("js/node_modules"); err != nil {
				needs(t, "compat/js/node_modules", "run: make deps")
			}
			cmd := exec.CommandContext(testContext(t), "node", append([]string{"grants.js", s.Addr, user}, others...)...)
			cmd.Dir = "js"
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		})
		t.Run("nats "+user, func(t *testing.T) {
			tool, err := process.Tool()
			must(t, err)
			var all string
			for _, line := range []string{
				"create shop cart.n x", "put shop cart.n y", "get shop cart.n", "history shop cart.n", "ls shop", "ls shop -v --display-value", "ls",
				"info shop", "del shop cart.n -f", "purge shop cart.n -f", "compact shop -f",
			} {
				cmd := exec.CommandContext(testContext(t), tool, append([]string{"-s", s.URL(), "--user", user, "--password", "pw", "kv"}, strings.Fields(line)...)...)
				cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+t.TempDir())
				out, err := cmd.CombinedOutput()
				all += string(out)
				if err != nil {
					t.Fatalf("nats kv %s: %v\n%s", line, err, out)
				}
			}
			equal(t, "the output has the key secret", strings.Contains(all, "secret"), others != nil)
		})
	}
}

// A reload that removes a grant ends the deliveries to running watchers.
func TestSecurityGrantsReload(t *testing.T) {
	t.Parallel()
	const before, after = `keys: ["cart.>", "k"]`, `keys: "cart.>"`
	u := httpUser{t: t, address: freeAddress(t), login: login{user: "w", password: "pw"}}
	s := process.New(t, fmt.Sprintf("kv { http: %q }\nauthorization { users: [{user: a, password: pw}, {user: w, password: pw, kv: [{bucket: t, %s, allow: read}]}] }", u.address, before))
	ctx := testContext(t)
	owner, err := connectJS(t, s, nats.UserInfo("a", "pw")).CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "t"})
	must(t, err)
	kv, err := connectJS(t, s, nats.UserInfo("w", "pw")).KeyValue(ctx, "t")
	must(t, err)
	w, err := kv.WatchAll(ctx, jetstream.UpdatesOnly())
	must(t, err)
	events := u.do(http.MethodGet, "?watch", nil)
	put := func(key, value string) {
		_, err := owner.PutString(ctx, key, value)
		must(t, err)
	}
	put("k", "early")
	equal(t, "the key before the reload", (<-w.Updates()).Key(), "k")
	must(t, awaitEvent(events, "early"))

	reconfigure(t, s, before, after)
	put("k", "late")
	put("cart.1", "x")
	equal(t, "the key after the reload", (<-w.Updates()).Key(), "cart.1")
	wantErr(t, awaitEvent(events, "late"), io.EOF)
}

// Beside subject permissions, a user with grants still exchanges messages with other clients, but overhears nothing.
func TestClusterGrantsBesideSubjects(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, `authorization { users: [{user: admin, password: pw}
		{user: app, password: pw, permissions: {publish: "help", subscribe: ">"}, kv: [{bucket: shop, keys: "cart.>", allow: read}]}] }`)
	admin := connectJS(t, servers[0], nats.UserInfo("admin", "pw"))
	eventually(t, "the cluster forms", func() bool { _, err := admin.CreateKeyValue(t.Context(), shopConfig); return err == nil })
	_, err := admin.Conn().Subscribe("help", func(m *nats.Msg) { _ = m.Respond([]byte("here")) })
	must(t, err)
	app := servers[1].Connect(t, nats.UserInfo("app", "pw"))
	all, err := app.SubscribeSync(">")
	must(t, err)
	eventually(t, "a service replies", func() bool { _, err := app.Request("help", nil, time.Second); return err == nil })

	kv := openShop(t, admin)
	_, err = kv.Get(testContext(t), "secret")
	must(t, err)
	_, err = kv.History(testContext(t), "secret")
	must(t, err)
	must(t, admin.Conn().Publish("end", nil))
	for {
		m, err := all.NextMsg(wait)
		must(t, err)
		if text := fmt.Sprint(m.Subject, m.Header, string(m.Data)); strings.Contains(text, "secret") || strings.Contains(text, "hidden") {
			t.Errorf("overheard %s", text)
		}
		if m.Subject == "end" {
			return
		}
	}
}

func TestSecurityGrantsInTags(t *testing.T) {
	t.Parallel()
	tagged := func(tag string) func(*jwt.UserClaims) { return func(u *jwt.UserClaims) { u.Tags.Add(tag) } }
	const carts = "cleat.kv:allow:read+write:shop:cart.>"
	t.Run("operator", func(t *testing.T) {
		o := newOperator(t)
		a, scoped := o.account("a"), newKey(t, nkeys.PrefixByteAccount)
		scope := jwt.NewUserScope()
		scope.Key = scoped.public
		a.SigningKeys.AddScopedSigner(scope)
		s := process.New(t, o.config(fmt.Sprintf("resolver { type: full, dir: %q }", t.TempDir()), a))
		openShop(t, connectJS(t, s, a.user("admin", nil)...))
		useShop(t, connectJS(t, s, a.user("app", tagged(carts))...), nil)
		_, err := tryConnect(t, s, a.user("malformed", tagged("cleat.kv:allow:get:shop"))...)
		wantErr(t, err, nats.ErrAuthorization)
		_, err = tryConnect(t, s, a.user("scoped", func(u *jwt.UserClaims) { u.SetScoped(true); u.Tags.Add(carts) }, scoped)...)
		wantErr(t, err, nats.ErrAuthorization)
	})
	t.Run("callout", func(t *testing.T) {
		d := &desk{t: t, issuer: newKey(t, nkeys.PrefixByteAccount)}
		s := process.New(t, calloutConfig(d.issuer.public, ""))
		d.serve(s.Connect(t, nats.UserInfo("auth", "auth")), func(q question) []byte {
			if q.ConnectOptions.Username == "known" {
				return d.admit(q, "A")
			}
			return d.sign(q, d.user(q, "A", tagged(carts)), "", nil)
		})
		openShop(t, connectJS(t, s, nats.UserInfo("known", "known")))
		useShop(t, connectJS(t, s, nats.UserInfo("app", "any")), nil)
	})
}

// Neither cleat's nor nats-server's leaf nodes let the extensions past deny_exports, and the hub's users cannot get past
// deny_imports.
func TestLeafNodesDenyExtensions(t *testing.T) {
	t.Parallel()
	for name, command := range map[string][]string{"cleat": nil, "nats-server": {reference(t)}} {
		t.Run(name, func(t *testing.T) {
			port := leafPort(t)
			hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", port))
			edge := leafServer(t, "edge", command, fmt.Sprintf(`remotes: [{url: "nats-leaf://%s", deny_imports: "$JS.edge.API.$KV.>",
				deny_exports: ["$JS.hub.API.$KV.>", "$JS.hub.API.DIRECT.>", "$JS.hub.API.CONSUMER.>", "$JS.hub.API.STREAM.MSG.>"]}]`, port))
			var lease struct{ ID string }
			for domain, ends := range map[string][2]*process.Server{"hub": {edge, hub}, "edge": {hub, edge}} {
				from, owner := ends[0].Connect(t), connectJS(t, ends[1])
				kv, prefix := openShop(t, owner), "$JS."+domain+".API."
				eventually(t, "the link is up", func() bool { _, err := from.Request(prefix+"STREAM.INFO.KV_shop", nil, time.Second); return err == nil })
				requests := []string{"CLEAT.DELETE.KV_shop.$KV.shop.>"}
				if domain == "hub" {
					m, err := owner.Conn().Request("$JS.API.CLEAT.LEASE.GRANT.shop", []byte(`{"ttl":600000000000}`), wait)
					must(t, err)
					must(t, json.Unmarshal(m.Data, &lease))
					_, err = owner.PublishMsg(testContext(t), &nats.Msg{Subject: "$KV.shop.secret", Data: []byte("hidden"), Header: nats.Header{"Cleat-Lease": {lease.ID}}})
					must(t, err)
					requests = append(requests, "CLEAT.RANGE.KV_shop.$KV.shop.>", "CLEAT.LEASE.REVOKE.shop."+lease.ID)
				}
				for _, request := range requests {
					if m, err := from.Request(prefix+request, nil, time.Second); err == nil && !strings.Contains(string(m.Data), "permissions violation") {
						t.Errorf("%s%s: %s", prefix, request, m.Data)
					}
				}
				_, err := kv.Get(testContext(t), "secret")
				must(t, err)
			}
		})
	}
}

func TestSecurityQueueDenialUnderWildcard(t *testing.T) {
	t.Parallel()
	s := process.New(t, `authorization { users: [{user: a, password: pw}, {user: w, password: pw, permissions: {subscribe: {deny: "jobs.payroll pool"}}}] }`)
	worker, sender := s.Connect(t, nats.UserInfo("w", "pw")), s.Connect(t, nats.UserInfo("a", "pw"))
	for queue, first := range map[string]string{"pool": "jobs.mail", "other": "jobs.payroll"} {
		sub, err := worker.QueueSubscribeSync("jobs.*", queue)
		must(t, err)
		must(t, worker.Flush())
		must(t, sender.Publish("jobs.payroll", nil))
		must(t, sender.Publish("jobs.mail", nil))
		must(t, sender.Flush())
		m, err := sub.NextMsg(wait)
		must(t, err)
		equal(t, "the first message of the group "+queue, m.Subject, first)
	}
}

// A user with a grant backs up a bucket of another domain, in more chunks than the server sends without confirmation.
func TestLeafNodesSnapshotWithGrants(t *testing.T) {
	t.Parallel()
	port := leafPort(t)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", port))
	edge := leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://%s"}]`, port), grantedUsers)
	value := make([]byte, 8<<10)
	rand.Read(value)
	_, err := openShop(t, connectJS(t, hub)).Put(testContext(t), "large", value)
	must(t, err)
	nc := edge.Connect(t, nats.UserInfo("whole", "pw"))
	eventually(t, "the link is up", func() bool {
		_, err := nc.Request("$JS.hub.API.STREAM.INFO.KV_shop", nil, time.Second)
		return err == nil
	})

	// This user knows the inbox, and names it for a watcher of its own.
	other, inbox := edge.Connect(t, nats.UserInfo("prefix", "pw")), nats.NewInbox()
	overheard, err := other.SubscribeSync(inbox)
	must(t, err)
	_, err = other.Request("$JS.hub.API.CONSUMER.CREATE.KV_shop", fmt.Appendf(nil, `{"stream_name":"KV_shop","config":{"deliver_subject":%q,"ack_policy":"none"}}`, inbox), wait)
	must(t, err)

	sub, err := nc.SubscribeSync(inbox)
	must(t, err)
	_, err = nc.Request("$JS.hub.API.STREAM.SNAPSHOT.KV_shop", fmt.Appendf(nil, `{"deliver_subject":%q,"chunk_size":1024,"window_size":1024}`, inbox), wait)
	must(t, err)
	var archive bytes.Buffer
	for {
		m, err := sub.NextMsg(wait)
		must(t, err)
		archive.Write(m.Data)
		if len(m.Data) == 0 {
			equal(t, "status", m.Header.Get("Status"), "204")
			break
		}
		if m.Reply != "" {
			must(t, m.Respond(nil))
		}
	}
	if contents, err := io.ReadAll(s2.NewReader(&archive)); err != nil || !bytes.Contains(contents, value) {
		t.Errorf("the archive of %d bytes lacks the value: %v", len(contents), err)
	}
	must(t, other.Flush())
	if n, _, _ := overheard.Pending(); n > 1 { // It may see the final status.
		t.Errorf("another user received %d chunks", n)
	}
}
