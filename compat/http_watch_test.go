package compat

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/process"
)

// After a reload, an HTTP watch ends if its user could not open it again, and continues otherwise.
func TestSecurityHTTPWatchFollowsPermissions(t *testing.T) {
	t.Parallel()
	const before = `publish: {deny: "unrelated"}`
	for _, c := range []struct {
		name, path, after string
		continues         bool
	}{
		{"key", "/k?watch", `publish: {deny: "$JS.API.CONSUMER.CREATE.KV_t.*.$KV.t.k"}`, false},
		{"key within the filter", "?watch", `publish: {deny: "$JS.API.CONSUMER.CREATE.KV_t.*.$KV.t.k"}`, false},
		{"bucket info", "/k?watch", `publish: {deny: "$JS.API.STREAM.INFO.KV_t"}`, false},
		{"allow list", "/k?watch", `publish: "$JS.API.STREAM.INFO.KV_t"`, false},
		{"inbox", "/k?watch", `subscribe: {deny: "_INBOX.>"}`, false},
		{"another key", "/k?watch", `publish: {deny: "$JS.API.CONSUMER.CREATE.KV_t.*.$KV.t.other"}`, true},
		{"writes", "?watch", `publish: {deny: "$KV.t.>"}`, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := httpUser{t: t, address: freeAddress(t), login: login{user: "w", password: "pw"}}
			s := process.New(t, fmt.Sprintf("kv { http: %q }\n"+
				"authorization { users: [{user: a, password: pw}, {user: w, password: pw, permissions: {%s}}] }", w.address, before))
			js, err := jetstream.New(s.Connect(t, nats.UserInfo("a", "pw")))
			must(t, err)
			kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "t"})
			must(t, err)
			r := w.do(http.MethodGet, c.path, nil)
			equal(t, "status", r.StatusCode, http.StatusOK)

			reconfigure(t, s, before, c.after)
			_, err = kv.PutString(t.Context(), "k", "later")
			must(t, err)
			err = awaitEvent(r, "later")
			equal(t, "the new value is delivered", err == nil, c.continues)
			if !c.continues {
				wantErr(t, err, io.EOF)
			}
			equal(t, "a new watch opens", w.do(http.MethodGet, c.path, nil).StatusCode == http.StatusOK, c.continues)
		})
	}
}

// A user without permissions of its own has the account's defaults, which an update of the account's JWT can change.
func TestSecurityHTTPWatchFollowsAccountJWT(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	a := o.account("a")
	p, u := newHTTPPort(t, "", o.config(fmt.Sprintf("resolver { type: full, dir: %q }", t.TempDir()), a))
	admin := p.Connect(t, a.user("admin", nil)...)
	createBucketT(t, admin)
	claims := jwt.NewUserClaims(newKey(t, nkeys.PrefixByteUser).public)
	claims.BearerToken = true
	u.header = http.Header{"Authorization": {"Bearer " + encode(t, claims, a.keys)}}
	denied, allowed := u.do(http.MethodGet, "/secret?watch", nil), u.do(http.MethodGet, "/k?watch", nil)
	equal(t, "status", [2]int{denied.StatusCode, allowed.StatusCode}, [2]int{http.StatusOK, http.StatusOK})

	a.DefaultPermissions.Pub.Deny.Add("$JS.API.CONSUMER.CREATE.KV_t.*.$KV.t.secret")
	(&keeper{t, p.Connect(t, o.sys.user("sys", nil)...)}).push(o.sign(a), 1, "jwt updated")
	_, err := io.Copy(io.Discard, denied.Body)
	must(t, err)
	must(t, admin.Publish("$KV.t.k", []byte("later")))
	must(t, awaitEvent(allowed, "later"))
}

// awaitEvent reads an event stream up to the first line that contains text.
func awaitEvent(r *http.Response, text string) error {
	for events := bufio.NewReader(r.Body); ; {
		if line, err := events.ReadString('\n'); err != nil || strings.Contains(line, text) {
			return err
		}
	}
}
