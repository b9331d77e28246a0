//go:build upgrade

package compat

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/test/process"
)

// TestHeldUpgradeWithIncrements increments through every server after each step of a held upgrade, its rollback, and
// the final upgrade. The request must always be served, and the count and the TTL must never be lost.
func TestHeldUpgradeWithIncrements(t *testing.T) {
	servers := process.NewCluster(t, 3, `
		no_auth_user: app
		accounts { APP { jetstream: enabled, users: [{user: app, password: pw}] }, $SYS { users: [{user: sys, password: pw}] } }`)
	released, held := servers[0].Command, append(strings.Fields(*upgradeTo), "--hold-format")
	_, err := jetStreamOf(t, servers[0]).CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "b", Replicas: 3, LimitMarkerTTL: time.Second})
	must(t, err)
	var count int64
	finalized := false
	round := func() {
		whole(t, servers, "KV_b")
		for _, s := range servers {
			js := jetStreamOf(t, s)
			b, err := cleatkv.Open(testContext(t), js, "b")
			must(t, err)
			var options []cleatkv.IncrementOption
			if count == 0 {
				options = append(options, cleatkv.TTL(time.Hour))
			}
			value, _, err := b.Increment(testContext(t), "n", 1, options...)
			must(t, err)
			count++
			if !succeeds(js.Conn(), api.Prefix+api.IncrementSubject+"b.n", map[string]int{"amount": 0}) || value != count {
				t.Fatalf("increment %d returned %d, or the request is not served", count, value)
			}
			_, _, err = b.Increment(testContext(t), "missing", 1, cleatkv.MustExist())
			equal(t, "a missing key is not found", errors.Is(err, cleatkv.ErrNotFound), true)
			c, err := b.Count(testContext(t), "n", 0, cleatkv.KeepExpiry())
			if _, timed := c.Remaining(); timed != finalized || errors.Is(err, cleatkv.ErrUnsupported) == finalized {
				t.Fatalf("keeping the deadline returned %+v, %v; finalized: %t", c, err, finalized)
			}
			st, err := js.Stream(testContext(t), "KV_b")
			must(t, err)
			m, err := st.GetLastMsgForSubject(testContext(t), "$KV.b.n")
			must(t, err)
			equal(t, "TTL", m.Header.Get(jetstream.MsgTTLHeader), "1h0m0s")
		}
	}
	round()
	for _, command := range [][]string{held, released, held} {
		for _, s := range servers {
			s.Kill()
			s.Command = command
			must(t, s.Start())
			round()
		}
	}
	_, err = servers[0].Connect(t, nats.UserInfo("sys", "pw")).Request("$JS.API.CLEAT.UPGRADE.FINALIZE", nil, 10*time.Second)
	must(t, err)
	(&rollbackWork{t: t, servers: servers}).expectFormat(meta.Format)
	finalized = true
	round()
}
