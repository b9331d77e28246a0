package compat

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// Operators move a stream's replica, evacuate a server, cancel a move and purge an account. A move loses no data.
func TestClusterOperatorsMoveStreams(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 4, `accounts { $SYS { users: [{user: sys, password: sys}] }
  A { users: [{user: ann, password: x}], jetstream: enabled } }
no_auth_user: ann`)
	ctx, js := testContext(t), jetStream(t, servers[0])
	sys := servers[1].Connect(t, nats.UserInfo("sys", "sys"), nats.IgnoreDiscoveredServers())
	ask := func(nc *nats.Conn, subject, body string) string {
		t.Helper()
		m, err := nc.Request("$JS.API."+subject, []byte(body), wait)
		must(t, err)
		var r struct {
			Error              *jetstream.APIError
			Success, Initiated bool
			Config             struct{ Name string }
		}
		must(t, json.Unmarshal(m.Data, &r))
		if r.Error != nil {
			return fmt.Sprint(r.Error.ErrorCode)
		}
		return fmt.Sprintf("%t %t %s", r.Success, r.Initiated, r.Config.Name)
	}
	own := js.Conn()
	on := func(stream string) (names []string) {
		s, err := js.Stream(ctx, stream)
		if err != nil || s.CachedInfo().Cluster == nil {
			return nil
		}
		names = append(names, s.CachedInfo().Cluster.Leader)
		for _, r := range s.CachedInfo().Cluster.Replicas {
			names = append(names, r.Name)
		}
		slices.Sort(names)
		return names
	}
	for i := range 6 {
		s, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: fmt.Sprint("S", i), Subjects: []string{fmt.Sprintf("s%d.>", i)}, Replicas: 1 + 2*(i%2)})
		must(t, err)
		_, err = js.Publish(ctx, fmt.Sprintf("s%d.x", i), []byte("v"))
		must(t, err)
		_, err = s.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "c"})
		must(t, err)
	}
	eventually(t, "three replicas", func() bool { return len(on("S1")) == 3 })
	was := on("S1")
	for _, c := range []struct {
		nc                  *nats.Conn
		subject, body, want string
	}{
		{own, "STREAM.PEER.EVACUATE.S1", ``, "10003"},
		{own, "STREAM.PEER.EVACUATE.S1", `{"peer":"nobody"}`, "10040"},
		{own, "STREAM.PEER.EVACUATE.NONE", `{"peer":"n0"}`, "10059"},
		{own, "STREAM.CANCEL_MOVE.S1", ``, "10129"},
		{own, "STREAM.CANCEL_MOVE.NONE", ``, "10059"},
		{own, "CONSUMER.PEER.REMOVE.S1.c", `{"peer":"` + was[0] + `"}`, "10075"},
		{own, "CONSUMER.PEER.EVACUATE.S1.c", `{"peer":"nobody"}`, "10040"},
		{own, "CONSUMER.PEER.EVACUATE.S1.none", `{"peer":"` + was[0] + `"}`, "10014"},
		{own, "ACCOUNT.STREAM.MOVE.B.S1", `{}`, "10059"},
		{sys, "ACCOUNT.STREAM.MOVE.A.S1", `{"server":"nobody"}`, "10044"},
		{sys, "ACCOUNT.STREAM.MOVE.A.S1", `{"server":"` + was[0] + `","tags":["none"]}`, "10075"},
		{sys, "ACCOUNT.STREAM.CANCEL_MOVE.A.S1", ``, "10129"},
		{sys, "SERVER.EVACUATE", `{"peer":"nobody"}`, "10044"},
		{sys, "META.RESCUE", `{"quorum_needed":1}`, "10224"},
		{sys, "ACCOUNT.STREAM.MOVE.A.S1", `{"server":"` + was[0] + `"}`, "false false S1"},
	} {
		equal(t, c.subject+" "+c.body, ask(c.nc, c.subject, c.body), c.want)
	}
	eventually(t, "a replica has moved", func() bool { now := on("S1"); return len(now) == 3 && !slices.Contains(now, was[0]) })

	equal(t, "evacuation", ask(sys, "SERVER.EVACUATE", `{"peer":"n2"}`), "true false ")
	eventually(t, "n2 has no streams", func() bool {
		for i := range 6 {
			if names := on(fmt.Sprint("S", i)); len(names) != 1+2*(i%2) || slices.Contains(names, "n2") {
				return false
			}
		}
		return true
	})
	for i := range 6 {
		s, err := js.Stream(ctx, fmt.Sprint("S", i))
		must(t, err)
		_, err = s.GetLastMsgForSubject(ctx, fmt.Sprintf("s%d.x", i))
		must(t, err)
	}

	equal(t, "purge of another account", ask(sys, "ACCOUNT.PURGE.B", ""), "false true ")
	equal(t, "streams", strings.Join(names(t, js), " "), "S0 S1 S2 S3 S4 S5")
	equal(t, "purge", ask(sys, "ACCOUNT.PURGE.A", ""), "false true ")
	eventually(t, "no streams", func() bool { return len(names(t, js)) == 0 })
}

func names(t *testing.T, js jetstream.JetStream) (all []string) {
	for name := range js.StreamNames(testContext(t)).Name() {
		all = append(all, name)
	}
	slices.Sort(all)
	return all
}
