package cluster

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream"
)

// unconfigured keeps the leaders from configuring their streams.
type unconfigured struct{ deaf }

func (unconfigured) StreamStarted(s *Stream) { s.configuring.Store(true) }

// configureAsOld creates a bucket on servers with the hooks unconfigured, and configures it as an earlier release did.
func (c *trio) configureAsOld(cfg *api.StreamConfig, retains bool) *meta.Stream {
	c.servers[0].CreateStream("$G", cfg, noLimits, func(*Stream, bool, error) {})
	var leader *Stream
	eventually(c.t, "a leader", func() bool {
		return slices.ContainsFunc(c.servers, func(s *Cluster) bool {
			leader = s.Stream("$G", cfg.Name)
			return leader != nil && leader.IsLeader()
		})
	})
	a := leader.Assignment()
	old := &stream.Configure{Config: a.Config, Revision: a.Revision, Created: a.Created, Incarnation: a.Incarnation(), Retains: retains, Links: true}
	if err := leader.rep.Load().Propose(stream.EncodeConfigure(old), WaiterFunc(func(any, error) {})); err != nil {
		c.t.Fatal(err)
	}
	return a
}

// A bucket that an earlier release has configured gets the newer rules without an edit.
func TestOldBucketGetsNewerRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.more = func(o *Options) { o.Hooks = unconfigured{} }
		c.startAll()
		cfg := bucket("old", 3, api.FileStorage)
		cfg.Metadata = map[string]string{api.MetadataRetain: "1h"}
		a := c.configureAsOld(cfg, true)
		time.Sleep(time.Minute)
		for _, server := range c.servers {
			m := waitStream(t, server, "KV_old").Machine()
			if m.ConfigRevision() != a.Revision || m.NeedsTracking() || m.NeedsWindowStep() || m.KeyEndFrom() == 0 || m.NeedsStepBytes() {
				t.Errorf("%s lacks a rule", server.ServerName())
			}
		}
	})
}
