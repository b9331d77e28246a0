package compat

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// monitorPage decodes a monitoring page into nats-server's type for it.
func monitorPage[T any](t *testing.T, s *process.Server, path string) (page T) {
	t.Helper()
	r, err := http.Get("http://" + s.HTTP + path)
	must(t, err)
	defer r.Body.Close()
	must(t, json.NewDecoder(r.Body).Decode(&page))
	return page
}

func TestClusterCountersCount(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, "")
	ctx, js := testContext(t), jetStream(t, servers[0])
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}, Replicas: 3})
	must(t, err)
	c, err := stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "c"})
	must(t, err)
	const size = 100_000
	for range 3 {
		_, err := js.Publish(ctx, "s", make([]byte, size))
		must(t, err)
	}
	m, err := c.Next()
	must(t, err)
	must(t, m.DoubleAck(ctx))

	eventually(t, "the consumer on every replica, with its pending messages counted once", func() bool {
		var pending uint64
		for _, s := range servers {
			jsz := monitorPage[server.JSInfo](t, s, "/jsz?consumers=1&acc=$G")
			if jsz.Consumers != 1 {
				return false
			}
			all := jsz.AccountDetails[0].Streams[0].Consumer
			if len(all) != 1 || all[0].AckFloor.Stream != 1 {
				return false
			}
			pending += all[0].NumPending
		}
		return pending == 2
	})
	for _, s := range servers {
		eventually(t, "traffic and round trips of routes", func() bool {
			var bytes int64
			for _, r := range monitorPage[server.Routez](t, s, "/routez").Routes {
				bytes += r.InBytes + r.OutBytes
				if r.InMsgs == 0 || r.OutMsgs == 0 || r.RTT == "" {
					return false
				}
			}
			v := monitorPage[server.Varz](t, s, "/varz")
			return bytes >= 3*size && v.InBytes+v.OutBytes >= bytes
		})
	}
	eventually(t, "subscription counters", func() bool {
		z := monitorPage[server.Subsz](t, servers[0], "/subsz")
		return z.NumRemoves > 0 && z.NumInserts > z.NumRemoves && z.NumMatches >= 3
	})
}

// The traffic of a leaf connection stays in the totals of the server and the account after the connection closes.
func TestLeafTrafficOutlivesConnection(t *testing.T) {
	t.Parallel()
	at := leafPort(t)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at))
	edge := leafServer(t, "edge", nil, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at))
	ctx := testContext(t)
	_, err := jetStream(t, hub).CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	must(t, err)
	const size = 100_000
	js := jetStream(t, edge)
	untilDone(t, func() error {
		_, err := js.Publish(ctx, "s", make([]byte, size))
		return err
	})
	must(t, edge.Stop())
	eventually(t, "the end of the connection", func() bool { return monitorPage[server.Varz](t, hub, "/varz").Leafs == 0 })
	v, a := monitorPage[server.Varz](t, hub, "/varz"), monitorPage[server.AccountStatz](t, hub, "/accstatz?acc=$G")
	if v.InBytes < size || a.Accounts[0].Received.Bytes < size {
		t.Fatalf("the server has received %d bytes, the account %d", v.InBytes, a.Accounts[0].Received.Bytes)
	}
}
