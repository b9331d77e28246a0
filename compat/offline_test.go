package compat

import (
	"errors"
	"slices"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

func TestClusterRoutesAndOfflineUpdate(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, "")
	ctx, js := testContext(t), jetStream(t, servers[0])
	_, err := js.Conn().QueueSubscribeSync("announced", "q")
	must(t, err)
	eventually(t, "the subscription in /routez", func() bool {
		return slices.ContainsFunc(monitorPage[server.Routez](t, servers[1], "/routez?subs=detail").Routes, func(r *server.RouteInfo) bool {
			return int(r.NumSubs) == len(r.SubsDetail) &&
				slices.Contains(r.SubsDetail, server.SubDetail{Account: "$G", Subject: "announced", Queue: "q"})
		})
	})

	cfg := jetstream.StreamConfig{Name: "S"}
	s, err := js.CreateStream(ctx, cfg)
	must(t, err)
	home := slices.IndexFunc(servers, func(one *process.Server) bool {
		return monitorPage[server.Varz](t, one, "/varz").Name == s.CachedInfo().Cluster.Leader
	})
	other := servers[(home+1)%len(servers)]
	must(t, servers[home].Stop())
	eventually(t, "the loss of the server", func() bool { return monitorPage[server.Routez](t, other, "/routez").NumRoutes == 1 })
	js, cfg.Description = jetStream(t, other), "changed"
	eventually(t, "the refusal", func() bool {
		_, err = js.UpdateStream(ctx, cfg)
		refused, ok := errors.AsType[*jetstream.APIError](err)
		return !ok || refused.ErrorCode != 10008 // while the meta group elects a leader
	})
	wantCode(t, err, 10118)
}
