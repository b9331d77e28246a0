package jetstream

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/direct"
	"github.com/cleatkv/cleat/test/port"
)

// BenchmarkKeys measures puts and gets from the broker to the reply, with 64 in flight. The figures are those of all servers together.
func BenchmarkKeys(b *testing.B) {
	run := func(name string, a *broker.Account) {
		b.Run("put/"+name, func(b *testing.B) { pipeline(b, a, "$KV.b.k", make([]byte, 128), []byte(`{"stream"`)) })
		b.Run("get/"+name, func(b *testing.B) { pipeline(b, a, direct.Prefix+"KV_b.$KV.b.k", nil, make([]byte, 128)) })
	}
	single := startServer(b, nil)
	single.create(benchBucket(1))
	run("single", single.account)
	leader, follower := startThree(b)
	run("leader", leader)
	run("follower", follower)
}

func benchBucket(replicas int) string {
	return fmt.Sprintf(`{"name":"KV_b","subjects":["$KV.b.>"],"storage":"memory","max_msgs_per_subject":1,"allow_direct":true,"num_replicas":%d}`, replicas)
}

// pipeline sends b.N requests, whose replies have to begin with want.
func pipeline(b *testing.B, a *broker.Account, subj string, data, want []byte) {
	replies := make(chan bool, 64)
	defer a.Subscribe("reply", "", func(m *broker.Msg) { replies <- bytes.HasPrefix(m.Data, want) }).Close()
	var out broker.Batch
	b.ReportAllocs()
	for left := b.N; left > 0; left -= cap(replies) {
		for range min(left, cap(replies)) {
			a.Publish(&out, subj, "reply", nil, data)
		}
		for range min(left, cap(replies)) {
			if !<-replies {
				b.Fatal("a request was refused")
			}
		}
	}
}

// startThree starts a cluster on loopback, with a bucket on all of its servers.
func startThree(b *testing.B) (leader, follower *broker.Account) {
	routes := make([]string, 3)
	for i := range routes {
		var err error
		if routes[i], err = port.Address(); err != nil {
			b.Fatal(err)
		}
	}
	var all []*server
	for i, listen := range routes {
		o := Options{Broker: broker.New(), Clustered: true, Account: func(string) (api.AccountLimits, bool) { return api.Unlimited, true }}
		s := &server{t: b, service: New(o), account: o.Broker.Account("$G")}
		s.cluster = cluster.New(cluster.Options{
			FS: vfs.NewMem(), Dir: "data", Name: fmt.Sprint("S", i), Hooks: s.service, Logger: s.service.log,
			Route: &cluster.Route{Cluster: "C", Listen: listen, Seeds: routes},
		})
		s.service.Attach(s.cluster)
		if err := s.cluster.Start(); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(s.close)
		all = append(all, s)
	}
	for _, s := range all {
		<-s.cluster.Formed()
		s.service.Start(s.cluster)
	}
	for range 100 {
		all[0].publish(apiPrefix+"STREAM.CREATE.KV_b", "", benchBucket(3))
		time.Sleep(200 * time.Millisecond)
		for i, s := range all {
			next := all[(i+1)%len(all)].account
			if cs := s.cluster.Stream("$G", "KV_b"); cs != nil && leadsHere(cs) && next.Interest("$KV.b.k", "") {
				return s.account, next
			}
		}
	}
	b.Fatal("the bucket has no leader")
	return nil, nil
}
