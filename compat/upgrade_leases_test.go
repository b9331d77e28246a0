//go:build upgrade

package compat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// TestRollingUpgradeWithLeases runs cleat's own rows of the route matrix through each server, after each step of an
// upgrade.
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
	_, js := open(servers[0], "app")
	createStream(t, js, cfg)
	cfg.Metadata = extensionMetadata

	for step, s := range servers {
		must(t, s.Stop())
		s.Command = strings.Fields(*upgradeTo)
		must(t, s.Start())
		owner, admin := open(s, "app")
		eventually(t, "the bucket answers", func() bool { _, err := admin.Publish(t.Context(), "$KV."+name+".probe", nil); return err == nil })
		eventually(t, "the extensions are enabled", func() bool { _, err := admin.UpdateStream(testContext(t), cfg); return err == nil })
		for i, via := range servers {
			var err error
			nc, js := open(via, "minimal")
			b := extendedBucket{&routedBucket{nc: nc, owner: owner, putPrefix: "$KV." + name + ".", catchUp: func(*testing.T) {}}, kvRoute{name: name, user: "minimal"}}
			eventually(t, "the bucket opens", func() bool { b.KeyValue, err = js.KeyValue(testContext(t), name); return err == nil })
			b.origin, err = admin.KeyValue(testContext(t), name)
			must(t, err)
			for _, op := range extensionOperations {
				t.Run(fmt.Sprintf("%d upgraded/n%d/%s", step+1, i, op.name), func(t *testing.T) { op.run(t, b) })
			}
			t.Run(fmt.Sprintf("%d upgraded/n%d/ephemeral key", step+1, i), b.endSession)
		}
	}
}
