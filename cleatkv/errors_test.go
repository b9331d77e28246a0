package cleatkv_test

import (
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

func TestErrors(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	r.is(errorOf(cleatkv.Open(r.ctx, r.js, "missing")), cleatkv.ErrNotFound)
	r.is(errorOf(r.b.View(r.ctx, "a..b")), nil)
	r.is(errorOf(r.b.Lock(r.ctx, "k", cleatkv.TTL(0))), nil)
	r.is(errorOf(r.b.Grant(r.ctx, 0)), nil)
	r.is(errorOf(collect(r.b.Changes(r.ctx, ">", 0))), cleatkv.ErrUnsupported)
	r.is(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error { return errorOf(tx.Add("k", 1, cleatkv.TTL(time.Hour))) }), cleatkv.ErrUnsupported)
	for range 3 {
		r.put("k", "v")
	}
	must(r.js.UpdateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{"cleat.retain": "1h"}}))
	r.is(errorOf(collect(r.b.Changes(r.ctx, ">", 1))), cleatkv.ErrNotFound)
	r.is(errorOf(collect(r.b.Range(r.ctx, ">", cleatkv.RangeOptions{Revision: 1}))), cleatkv.ErrNotFound)
	check(r.js.DeleteKeyValue(r.ctx, "B"))
	r.is(r.b.Update(r.ctx, putting("k")), cleatkv.ErrNotFound)
	r.nc.Close()
	r.is(r.b.Update(r.ctx, putting("k")), cleatkv.ErrUnavailable)
}

func TestDenialsReachTheCallerAndTheApplication(t *testing.T) {
	r := newRig(t, `no_auth_user: admin
		authorization { users: [{user: admin, password: p}, {user: app, password: p, permissions: {publish: {deny: [
			"$KV.B.secret", "$JS.API.DIRECT.GET.KV_B.$KV.B.secret", "$JS.API.CLEAT.>", "$JS.API.CONSUMER.INFO.>",
			"$JS.API.CONSUMER.CREATE.KV_B.*.$KV.B.unwatched"]}}},
			{user: deaf, password: p, permissions: {subscribe: {deny: ">"}}}] }`, jetstream.KeyValueConfig{})
	var reported atomic.Int64
	handler := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) { reported.Add(1) })
	b := must(cleatkv.Open(r.ctx, r.connect(nats.UserInfo("app", "p"), handler), "B"))
	check(r.b.Update(r.ctx, putting("a", "b")))
	for _, keys := range [][]string{{"secret"}, {"secret"}, {"secret", "a"}, {"a", "secret", "b"}, {"a", "secret"}} {
		r.is(b.Update(r.ctx, putting(keys...)), cleatkv.ErrDenied)
	}
	r.is(b.Update(r.ctx, func(tx *cleatkv.Tx) error { return errorOf(tx.Get("secret")) }), cleatkv.ErrDenied)
	r.is(errorOf(b.Grant(r.ctx, time.Minute)), cleatkv.ErrDenied)
	r.is(errorOf(b.Lock(r.ctx, "secret")), cleatkv.ErrDenied)
	r.is(errorOf(b.View(r.ctx, "unwatched")), cleatkv.ErrDenied)
	r.is(errorOf(collect(b.Observe(r.ctx, "unwatched"))), cleatkv.ErrDenied)
	wait.True(r, "the application's handler has seen them", func() bool { return reported.Load() >= 10 })
	deaf := r.connect(nats.UserInfo("deaf", "p"), handler)
	for range 2 {
		r.is(errorOf(cleatkv.Open(r.ctx, deaf, "B")), cleatkv.ErrDenied)
	}

	// These fall back to the requests that the user may send.
	view := must(b.View(r.ctx, "open.*"))
	defer view.Close()
	check(must(b.Lock(r.ctx, "lock")).Unlock())
	check(b.Update(r.ctx, putting("open.a", "open.b")))
	wait.True(r, "the view has both keys", func() bool { return view.Snapshot().Len() == 2 })
	if keys := must(collect(b.Range(r.ctx, "open.*", cleatkv.RangeOptions{}))); len(keys) != 2 {
		t.Errorf("the range is %v", keys)
	}
}

func TestCompilesOnlyWhatNATSDoes(t *testing.T) {
	dependencies := func(pkg string) []string {
		const format = `{{if and .Module (not .Module.Main)}}{{.ImportPath}}{{end}}`
		return strings.Fields(string(must(exec.Command("go", "list", "-deps", "-f", format, pkg).Output())))
	}
	allowed := dependencies("github.com/nats-io/nats.go/jetstream")
	for _, pkg := range dependencies(".") {
		if !slices.Contains(allowed, pkg) {
			t.Errorf("applications would compile %s", pkg)
		}
	}
}

func TestFailoverOutlastsRefusedLogins(t *testing.T) {
	r := newRig(t, "no_auth_user: admin\nauthorization { users: [{user: admin}, {user: app, password: p}] }", jetstream.KeyValueConfig{})
	var logins atomic.Int64
	nc := r.connect(cleatkv.Failover(), nats.ReconnectWait(time.Millisecond), nats.UserInfoHandler(func() (string, string) {
		if n := logins.Add(1); n > 1 && n < 6 {
			return "app", "wrong"
		}
		return "app", "p"
	})).Conn()
	check(nc.ForceReconnect())
	wait.True(t, "the end of the reconnect", func() bool { return nc.IsConnected() || nc.IsClosed() })
	if nc.IsClosed() {
		t.Errorf("the connection gave up after %d logins", logins.Load())
	}
}
