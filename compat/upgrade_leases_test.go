//go:build upgrade

package compat

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

// TestRollingUpgradeWithLeases runs cleat's own rows of the route matrix through each server, after each step of an
// upgrade. A release without leases must make the new servers refuse them until it is gone.
func TestRollingUpgradeWithLeases(t *testing.T) {
	const name = "minimal"
	servers := process.NewCluster(t, 3, fmt.Sprintf(
		"accounts { APP { jetstream: enabled, users: [{user: app, password: pw}, {user: minimal, password: pw, %s}] } }", minimalPermissions("$JS.API", "", name)))
	open := func(s *process.Server, user string) (*nats.Conn, jetstream.JetStream) {
		nc := s.Connect(t, nats.UserInfo(user, "pw"))
		js, err := jetstream.New(nc)
		must(t, err)
		return nc, js
	}
	cfg := jetstream.StreamConfig{Name: "KV_" + name, Subjects: []string{"$KV." + name + ".>"}, Replicas: 3, MaxMsgsPerSubject: 8,
		AllowDirect: true, AllowRollup: true, AllowMsgTTL: true}
	grant := &nats.Msg{Subject: "$JS.API.CLEAT.LEASE.GRANT." + name, Data: fmt.Appendf(nil, `{"ttl":%d}`, time.Hour)}
	nc, js := open(servers[0], "app")
	createStream(t, js, cfg)
	_, err := nc.RequestMsg(grant, wait)
	hadLeases := err == nil
	release := &nats.Msg{Subject: api.Prefix + api.LockSubject + "RELEASE." + name + ".lock", Data: []byte(`{"id":"a"}`)}
	_, err = nc.RequestMsg(release, wait)
	hadLocks := err == nil
	cfg.Metadata = extensionMetadata

	for step, s := range servers {
		must(t, s.Stop())
		s.Command = strings.Fields(*upgradeTo)
		must(t, s.Start())
		owner, admin := open(s, "app")
		eventually(t, "the bucket answers", func() bool { _, err := admin.Publish(t.Context(), "$KV."+name+".probe", nil); return err == nil })
		if !hadLeases && step < len(servers)-1 {
			wantAPIError(t, requestAPI(t, owner, grant, nil), api.ErrLeasesHeld)
			if _, err := admin.UpdateStream(testContext(t), cfg); err == nil {
				t.Fatal("the extensions are enabled beside a server that lacks them")
			}
			continue
		}
		eventually(t, "the extensions are enabled", func() bool { _, err := admin.UpdateStream(testContext(t), cfg); return err == nil })
		eventually(t, "lock requests are served only if every server knows them", func() bool {
			refused := requestAPI(t, owner, release, nil)
			if hadLocks || step == len(servers)-1 {
				return refused == nil
			}
			return refused != nil && refused.Is(api.ErrLockUnsupported)
		})
		for i, via := range servers {
			nc, js := open(via, "minimal")
			b := extendedBucket{&routedBucket{nc: nc, owner: owner, putPrefix: "$KV." + name + ".", catchUp: func(*testing.T) {}}, kvRoute{name: name, user: "minimal"}}
			eventually(t, "the bucket opens", func() bool { b.KeyValue, err = js.KeyValue(testContext(t), name); return err == nil })
			b.origin, err = admin.KeyValue(testContext(t), name)
			must(t, err)
			for _, op := range extensionOperations {
				if op.name == "increment" { // See TestHeldUpgradeWithIncrements.
					continue
				}
				// An old server neither checks the user of a lease nor keeps locks.
				if op.name != "lease of another user" && op.name != "lock" || hadLocks || step == len(servers)-1 {
					t.Run(fmt.Sprintf("%d upgraded/n%d/%s", step+1, i, op.name), func(t *testing.T) { op.run(t, b) })
				}
			}
			t.Run(fmt.Sprintf("%d upgraded/n%d/ephemeral key", step+1, i), b.endSession)
		}
	}
}
