package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// A server of an older format would ignore the step, and its retention window would diverge.
func TestWindowStepWaitsForItsFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.more = holdFormat
		c.startAll()
		s := c.servers[0]
		raise := func(format int) {
			for _, known := range s.Meta().Servers() {
				raised := *known
				raised.Format = format
				insist(t, "raise", func(done func(error)) {
					s.ProposeMeta(meta.Encode(meta.KindJoinServer, &meta.JoinServer{Server: raised}), meta.Outcome(done))
				})
			}
			time.Sleep(time.Second)
		}
		add := func(name string) {
			cfg := bucket(name, 3, api.FileStorage)
			cfg.Metadata = map[string]string{api.MetadataRetain: "1h"}
			create(t, s, cfg)
		}
		expect := func(name string, lacks bool) {
			t.Helper()
			time.Sleep(time.Minute)
			for _, server := range c.servers {
				if got := waitStream(t, server, name).Machine().NeedsWindowStep(); got != lacks {
					t.Fatalf("%s on %s lacks a step: %t, want %t", name, server.ServerName(), got, lacks)
				}
			}
		}
		raise(meta.FormatShortSteps - 1)
		add("old")
		expect("KV_old", true)
		raise(meta.FormatShortSteps)
		expect("KV_old", false)
		add("new")
		expect("KV_new", false)
	})
}
