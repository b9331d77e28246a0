package node

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

func TestQuotaHoldsForReplicaChanges(t *testing.T) {
	// 12 streams of 50 kB leave room for the two further replicas of 4 streams.
	const streams, fit = 12, 4
	for storage, code := range map[string]int{"file": 10047, "memory": 10028} {
		t.Run(storage, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newLimitedCluster(t, "max_file: 1MB, max_mem: 1MB")
				configure := func(server int, verb string, i, replicas int) int {
					return c.ask(server, fmt.Sprint("$JS.API.STREAM.", verb, ".S", i), fmt.Sprintf(`{"name":"S%d","storage":%q,"num_replicas":%d}`, i, storage, replicas))
				}
				for i := range streams {
					configure(1+i%3, "CREATE", i, 1)
					c.must(1+i%3, fmt.Sprint("S", i), strings.Repeat("v", 50_000))
				}
				scale := func(n, servers, replicas int) int {
					return c.accepted(n, code, func(i int) int { return configure(1+i%servers, "UPDATE", i, replicas) })
				}
				expect := func(what string, got, want int) {
					t.Helper()
					if got != want {
						t.Fatalf("%s: %d updates accepted, want %d", what, got, want)
					}
					if got := scale(streams, 3, 1); got != streams {
						t.Fatalf("%s: only %d streams return to one replica", what, got)
					}
				}
				expect("through three servers", scale(streams, 3, 3), fit)
				expect("through one server", scale(streams, 1, 3), fit)
				series := 0
				for i := range streams {
					if configure(1+i%3, "UPDATE", i, 3) == 0 {
						series++
					}
				}
				expect("in a series", series, fit)

				time.Sleep(5 * time.Second)
				if got := configure(2, "UPDATE", streams-1, 5); got != 10005 {
					t.Fatalf("five replicas on three servers: error %d", got)
				}
				time.Sleep(time.Millisecond)
				began := time.Now()
				got := scale(fit, 3, 3)
				if took := time.Since(began); took > time.Second {
					t.Errorf("updates that fit took %v", took)
				}
				expect("after a failed update", got, fit)
			})
		})
	}
}

// tieredAccount returns the configuration of an operator with one account that has these tiers, and a user's credentials.
func tieredAccount(t *testing.T, tiers jwt.JetStreamTieredLimits) (conf string, user nats.Option) {
	text := func(s string, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	create := func(kind nkeys.PrefixByte) (nkeys.KeyPair, string) {
		key, err := nkeys.CreatePair(kind)
		if err != nil {
			t.Fatal(err)
		}
		return key, text(key.PublicKey())
	}
	operator, operatorID := create(nkeys.PrefixByteOperator)
	_, systemID := create(nkeys.PrefixByteAccount)
	account, accountID := create(nkeys.PrefixByteAccount)
	userKey, userID := create(nkeys.PrefixByteUser)
	claims := jwt.NewAccountClaims(accountID)
	claims.Limits.JetStreamTieredLimits = tiers
	conf = fmt.Sprintf("operator: %s\nsystem_account: %s\nresolver: MEMORY\nresolver_preload {\n%[2]s: %s\n%s: %s\n}", text(jwt.NewOperatorClaims(operatorID).Encode(operator)),
		systemID, text(jwt.NewAccountClaims(systemID).Encode(operator)), accountID, text(claims.Encode(operator)))
	token := text(jwt.NewUserClaims(userID).Encode(account))
	return conf, nats.UserJWT(func() (string, error) { return token, nil }, userKey.Sign)
}

func TestQuotaHoldsForMovesBetweenTiers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf, user := tieredAccount(t, jwt.JetStreamTieredLimits{
			"R1": {DiskStorage: 1 << 20, Streams: -1, Consumer: -1},
			"R3": {DiskStorage: 220_000, Streams: -1, Consumer: -1},
		})
		c := startLimitedCluster(t, conf, user)
		configure := func(verb string, i, replicas int) int {
			return c.ask(1+i%3, fmt.Sprint("$JS.API.STREAM.", verb, ".S", i), fmt.Sprintf(`{"name":"S%d","num_replicas":%d}`, i, replicas))
		}
		for i := range 12 {
			configure("CREATE", i, 1)
			c.must(1+i%3, fmt.Sprint("S", i), strings.Repeat("v", 50_000))
		}
		for _, step := range []struct{ replicas, want int }{{3, 4}, {1, 12}, {3, 4}} {
			if got := c.accepted(12, 10047, func(i int) int { return configure("UPDATE", i, step.replicas) }); got != step.want {
				t.Fatalf("%d streams have %d replicas, want %d", got, step.replicas, step.want)
			}
		}
	})
}
