package node

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/sim/simnet"
)

const slowConfig = `jetstream { store_dir: "/data" }, accounts { $SYS { users: [{user: admin, password: pw}] } }`

// newSlowCluster starts servers with 20 Mbit/s and a round trip of 20 ms between them.
func newSlowCluster(t *testing.T, servers ...int) (*limitedCluster, *simnet.Network) {
	c, links := &limitedCluster{testCluster: newTestCluster(t), conns: make(map[int]*nats.Conn)}, simnet.New(1)
	c.adjust = func(server int, w *World) {
		host := fmt.Sprint("10.0.0.", server)
		for _, to := range servers {
			links.Change(host, fmt.Sprint("10.0.0.", to), func(l *simnet.Link) { l.Rate, l.Delay = 2_500_000, 10*time.Millisecond })
		}
		port := links.Plug(host)
		w.Dial, w.ListenOn = port.Dial, func(address string) (net.Listener, error) {
			if strings.HasSuffix(address, ":6222") {
				return port.Listen(address)
			}
			return c.wires.Listen(address)
		}
	}
	for _, i := range servers {
		c.start(i, slowConfig, servers...)
	}
	time.Sleep(10 * time.Second)
	for _, i := range servers {
		c.conns[i], _ = c.connect(i)
	}
	return c, links
}

func TestBulkTrafficYields(t *testing.T) {
	large := strings.Repeat("v", 1_000_000)
	for _, tc := range []struct {
		name             string
		server           int // of both clients; n1 leads all streams
		bulk, bulkBody   string
		small, smallBody string
	}{
		{"appends", 1, "files", large, "config", "v"},
		{"forwarded writes", 2, "files", large, "config", "v"},
		{"routed replies", 2, "$JS.API.DIRECT.GET.single", `{"seq":1}`, "$JS.API.DIRECT.GET.single", `{"seq":2}`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _ := newSlowCluster(t, 1, 2, 3)
				for _, name := range []string{"files", "config"} {
					c.must(1, "$JS.API.STREAM.CREATE."+name, fmt.Sprintf(`{"name":%q,"num_replicas":3,"max_msgs":1}`, name))
					time.Sleep(time.Second)
					if c.leader(1, name) != 1 {
						c.must(1, "$JS.API.STREAM.LEADER.STEPDOWN."+name, `{"placement":{"preferred":"n1"}}`)
					}
				}
				c.must(1, "$JS.API.STREAM.CREATE.single", `{"name":"single","allow_direct":true,"placement":{"tags":["n1"]}}`)
				c.must(1, "single", large)
				c.must(1, "single", "{}")
				median := func() time.Duration {
					var all []time.Duration
					for range 41 {
						time.Sleep(53 * time.Millisecond)
						start := time.Now()
						c.must(tc.server, tc.small, tc.smallBody)
						all = append(all, time.Since(start))
					}
					slices.Sort(all)
					return all[len(all)/2]
				}
				quiet := median()

				ctx, stop := context.WithCancel(t.Context())
				var load sync.WaitGroup
				defer load.Wait()
				defer stop()
				for range 2 {
					nc, _ := c.connect(tc.server)
					load.Go(func() {
						for ctx.Err() == nil {
							if _, err := ask(t, nc, tc.bulk, tc.bulkBody); err != nil {
								t.Errorf("a large request: %v", err)
								return
							}
						}
					})
				}
				loaded := median()
				t.Logf("%s without the load, %s with it", quiet, loaded)
				if loaded > 2*quiet {
					t.Error("small requests take more than twice as long")
				}
			})
		})
	}
}
