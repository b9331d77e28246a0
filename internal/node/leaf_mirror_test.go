package node

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// A leaf stays connected to a hub server that has lost its majority, so its mirror must report that it is not current.
func TestMirrorBehindCutOffHubServer(t *testing.T) {
	for _, tc := range []struct {
		name          string
		leader        int
		source, stale bool
	}{
		{name: "leader", leader: 1},
		{name: "follower", leader: 2},
		{name: "source", leader: 2, source: true},
		{name: "stale reads allowed", leader: 2, stale: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const leaf = 9
				c := leaseCluster{newTestCluster(t)}
				hub := new(partition)
				defer hub.set()
				c.partition = hub
				for i := 1; i <= 3; i++ {
					c.start(i, fmt.Sprintf(`jetstream { store_dir: "/data", domain: hub }, leafnodes { listen: "10.0.0.%d:7422" }`, i), 1, 2, 3)
				}
				time.Sleep(10 * time.Second)
				c.partition = nil
				c.startStandalone(leaf, `jetstream { store_dir: "/data", domain: shop }, leafnodes { remotes: [{url: "nats-leaf://10.0.0.1:7422"}] }`)
				_, js := c.connect(3)
				cfg := jetstream.KeyValueConfig{Bucket: "B", Replicas: 3}
				if tc.stale {
					cfg.Metadata = map[string]string{"cleat.reads": "stale"}
				}
				origin, err := js.CreateKeyValue(t.Context(), cfg)
				c.check(err)
				// It is refused if that server leads already.
				_ = c.ask(3, &nats.Msg{Subject: "$JS.API.STREAM.LEADER.STEPDOWN.KV_B", Data: fmt.Appendf(nil, `{"placement":{"preferred":"n%d"}}`, tc.leader)}, new(struct{}))
				time.Sleep(2 * time.Second)
				_, js = c.connect(leaf)
				cfg = jetstream.KeyValueConfig{Bucket: "M", Mirror: &jetstream.StreamSource{Name: "B", Domain: "hub"}}
				if tc.source {
					cfg.Sources, cfg.Mirror = []*jetstream.StreamSource{cfg.Mirror}, nil
				}
				_, err = js.CreateKeyValue(t.Context(), cfg)
				c.check(err)
				put := func() {
					_, err := origin.Put(t.Context(), "k", nil)
					c.check(err)
				}
				mirror := func() (info api.StreamInfo) {
					c.check(c.ask(leaf, &nats.Msg{Subject: "$JS.API.STREAM.INFO.KV_M"}, &info))
					if tc.source {
						info.Mirror = info.Sources[0]
					}
					return info
				}
				expect := func(seconds int, revision uint64, stopped bool) {
					t.Helper()
					for range seconds {
						if info := mirror(); info.State.LastSeq != revision || (info.Mirror.Stopped() != "") != stopped {
							t.Fatalf("at revision %d, want %d; stopped: %q, want %t", info.State.LastSeq, revision, info.Mirror.Stopped(), stopped)
						}
						time.Sleep(time.Second)
					}
				}
				put()
				time.Sleep(3 * time.Second)
				expect(20, 1, false)

				hub.set(1)
				time.Sleep(10 * time.Second)
				put()
				time.Sleep(5 * time.Second)
				expect(60, 1, !tc.stale)

				hub.heal()
				time.Sleep(15 * time.Second)
				expect(5, 2, false)
			})
		})
	}
}
