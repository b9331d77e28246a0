package console_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/process"
)

// way is a server that authenticates users by a method other than a password.
type way struct {
	Kind   string `json:"kind"`  // as the console names it
	Field  string `json:"field"` // the form field for the secret
	At     string `json:"at"`
	Secret string `json:"secret"`
	Wrong  string `json:"wrong"` // well-formed credentials that the server rejects
	Name   string `json:"name"`  // what the console calls the user
}

// ways starts one server per method, and returns their sign-in details as JSON.
func ways(t *testing.T) string {
	t.Helper()
	all := []way{
		{Kind: "Token", Field: "Token", Secret: "s3cr:t token", Wrong: "another token", Name: "token"},
		{Kind: "NKey", Field: "Seed", Secret: seed(t, newKey(t, nkeys.PrefixByteUser)), Wrong: seed(t, newKey(t, nkeys.PrefixByteUser))},
		{Kind: "Creds file", Field: "File", Name: "eve"},
	}
	token, key, creds := &all[0], &all[1], &all[2]
	start := func(w *way, config string) { w.At = fmt.Sprintf("http://%s/console/", process.New(t, config).HTTP) }

	start(token, fmt.Sprintf("authorization { token: %q }", token.Secret))

	pair, err := nkeys.FromSeed([]byte(key.Secret))
	if err != nil {
		t.Fatal(err)
	}
	user := public(t, pair)
	key.Name = user[:5] + "…" + user[52:]
	start(key, fmt.Sprintf("authorization { users: [{ nkey: %s }] }", user))

	config, account := operator(t)
	creds.Secret, creds.Wrong = credsOf(t, creds.Name, account), credsOf(t, creds.Name, newKey(t, nkeys.PrefixByteAccount))
	start(creds, config)

	text, err := json.Marshal(all)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// operator returns the configuration of an operator-mode server, and the signing key of its account.
func operator(t *testing.T) (config string, account nkeys.KeyPair) {
	t.Helper()
	operator, system := newKey(t, nkeys.PrefixByteOperator), newKey(t, nkeys.PrefixByteAccount)
	account = newKey(t, nkeys.PrefixByteAccount)
	of := func(k nkeys.KeyPair, storage int64) string {
		c := jwt.NewAccountClaims(public(t, k))
		c.Limits.MemoryStorage, c.Limits.DiskStorage, c.Limits.Streams, c.Limits.Consumer = storage, storage, storage, storage
		return public(t, k) + ": " + sign(t, c, operator)
	}
	claims := jwt.NewOperatorClaims(public(t, operator))
	claims.SystemAccount = public(t, system)
	return fmt.Sprintf("operator: %s\nresolver: MEMORY\nresolver_preload {\n%s\n%s\n}", sign(t, claims, operator), of(system, 0), of(account, -1)), account
}

// credsOf creates a user of an account and returns its credentials file.
func credsOf(t *testing.T, name string, account nkeys.KeyPair) string {
	t.Helper()
	user := newKey(t, nkeys.PrefixByteUser)
	c := jwt.NewUserClaims(public(t, user))
	c.Name = name
	text, err := jwt.FormatUserConfig(sign(t, c, account), []byte(seed(t, user)))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func sign(t *testing.T, c jwt.Claims, by nkeys.KeyPair) string {
	t.Helper()
	text, err := c.Encode(by)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func newKey(t *testing.T, kind nkeys.PrefixByte) nkeys.KeyPair {
	t.Helper()
	k, err := nkeys.CreatePair(kind)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func public(t *testing.T, k nkeys.KeyPair) string {
	t.Helper()
	text, err := k.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func seed(t *testing.T, k nkeys.KeyPair) string {
	t.Helper()
	text, err := k.Seed()
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
