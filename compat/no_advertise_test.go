package compat

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// The official Helm chart sets no_advertise, and so does a cluster behind a load balancer.
func TestPlannedStopFailsNoRequestWithNoAdvertise(t *testing.T) {
	cluster := process.Start(t, process.Options{Write: helm})
	nc, err := nats.Connect(cluster.URLs(0), nats.DontRandomize())
	must(t, err)
	defer nc.Close()
	js, err := jetstream.New(nc)
	must(t, err)
	kv, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "B", Replicas: 3})
	must(t, err)
	whole(t, cluster.Servers, "KV_B")

	var stop atomic.Bool
	var running sync.WaitGroup
	clients := make([]rollingClient, 10)
	for i := range clients {
		clients[i].js, clients[i].name = kv, fmt.Sprint("c", i)
		running.Go(func() { clients[i].run(&stop) })
	}
	sent := nc.Stats().OutMsgs
	eventually(t, "requests are in flight", func() bool { return nc.Stats().OutMsgs > sent+100 })
	err = cluster.Servers[0].Stop()
	stop.Store(true)
	running.Wait()
	must(t, err)
	for i := range clients {
		for _, err := range clients[i].errs {
			t.Error(err)
		}
	}
	if reconnects, discovered := nc.Stats().Reconnects, nc.DiscoveredServers(); reconnects == 0 || len(discovered) > 0 {
		t.Errorf("the client has reconnected %d times, and discovered the servers %v", reconnects, discovered)
	}
}
