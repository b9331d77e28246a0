package operator

import (
	"encoding/base64"
	"encoding/json"
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/mutate"
)

// sign makes a JWT that says any text at all.
func sign(t testing.TB, pair nkeys.KeyPair, body []byte) string {
	t.Helper()
	const header = `{"typ":"JWT","alg":"ed25519-nkey"}`
	text := base64.RawURLEncoding.EncodeToString([]byte(header)) + "." + base64.RawURLEncoding.EncodeToString(body)
	sig, err := pair.Sign([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return text + "." + base64.RawURLEncoding.EncodeToString(sig)
}

// The holder of an operator key may still sign nonsense. It is refused, or all accounts can be worked out with it; and
// a token that the operator did not sign is never taken.
func FuzzJWT(f *testing.F) {
	keys, err := nkeys.FromRawSeed(nkeys.PrefixByteOperator, make([]byte, 32))
	if err != nil {
		f.Fatal(err)
	}
	others, err := nkeys.FromRawSeed(nkeys.PrefixByteOperator, append(make([]byte, 31), 1))
	if err != nil {
		f.Fatal(err)
	}
	issuer, err := keys.PublicKey()
	if err != nil {
		f.Fatal(err)
	}
	owner, err := nkeys.FromRawSeed(nkeys.PrefixByteAccount, make([]byte, 32))
	if err != nil {
		f.Fatal(err)
	}
	account, err := owner.PublicKey()
	if err != nil {
		f.Fatal(err)
	}
	var samples []string
	for _, edit := range []func(*jwt.AccountClaims){
		func(*jwt.AccountClaims) {},
		func(c *jwt.AccountClaims) {
			c.Exports = jwt.Exports{{Subject: "a.*.>", Type: jwt.Service, AccountTokenPosition: 2, TokenReq: true}, {Subject: "b.>", Type: jwt.Stream}}
			c.Imports = jwt.Imports{{Subject: "b.c", Account: account, Type: jwt.Stream, LocalSubject: "d.c"}, {Subject: "x", To: "y", Account: account, Type: jwt.Service}}
		},
		func(c *jwt.AccountClaims) {
			c.Mappings = jwt.Mapping{"a.*": {{Subject: "b.$1", Weight: 40, Cluster: "east"}, {Subject: "c.{{wildcard(1)}}"}}}
			c.Limits.JetStreamTieredLimits = jwt.JetStreamTieredLimits{"R1": {MemoryStorage: 1, DiskStorage: 2}}
			c.DefaultPermissions.Pub.Allow.Add("a.>")
			c.Authorization.AuthUsers.Add("U")
			c.Revoke("*")
		},
	} {
		c := jwt.NewAccountClaims(account)
		c.Name, c.Issuer = "A", issuer
		edit(c)
		body, err := json.Marshal(c)
		if err != nil {
			f.Fatal(err)
		}
		samples = append(samples, string(body))
	}
	for _, s := range append(samples, mutate.All(1000, samples...)...) {
		f.Add(s)
	}
	a, err := New(Options{Kind: Memory, Keys: []string{issuer}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, body string) {
		if _, err := a.judge("", sign(t, others, []byte(body))); err == nil {
			t.Fatal("taken, though another one signed it")
		}
		token := sign(t, keys, []byte(body))
		claims, err := a.judge("", token)
		if err != nil {
			if strings.TrimSpace(err.Error()) == "" {
				t.Fatal("refused without a reason")
			}
			return
		}
		a.remark(claims)
		a.all = map[string]*Account{claims.Subject: {Claims: claims}}
		a.Sharing()
		_ = mappings(claims)
	})
}
