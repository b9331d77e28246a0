package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

func TestBearerJWT(t *testing.T) {
	operator, system, account := must(nkeys.CreateOperator()), must(nkeys.CreateAccount()), must(nkeys.CreateAccount())
	name := func(k nkeys.KeyPair) string { return must(k.PublicKey()) }
	claims := jwt.NewAccountClaims(name(account))
	claims.Limits.DiskStorage, claims.Limits.Streams, claims.Limits.Consumer = -1, -1, -1
	user := func(bearer bool, networks ...string) string {
		c := jwt.NewUserClaims(name(must(nkeys.CreateUser())))
		c.BearerToken, c.Src = bearer, networks
		return must(c.Encode(account))
	}
	s := newSite(t, fmt.Sprintf("operator: %q\nsystem_account: %s\nresolver: MEMORY\nresolver_preload { %[2]s: %q, %s: %q }",
		must(jwt.NewOperatorClaims(name(operator)).Encode(operator)),
		name(system), must(jwt.NewAccountClaims(name(system)).Encode(operator)), name(account), must(claims.Encode(operator))),
		nats.UserJWT(func() (string, error) { return user(true), nil }, func([]byte) ([]byte, error) { return nil, nil }))
	s.want(200, "", "PUT B/a 1", "Authorization: Bearer "+user(true, "127.0.0.0/8"))
	s.want(401, "", "PUT B/a 1", "Authorization: Bearer "+user(true, "192.0.2.0/24"))
	s.want(401, "", "PUT B/a 1", "Authorization: Bearer "+user(false))
	s.want(401, "", "PUT B/a 1", "Authorization: Bearer nonsense")
	s.want(401, "", "PUT B/a 1")
}
