package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// Earlier builds could record a departed server with the lowest format, and a bucket that was configured meanwhile has
// no retention window. An edit starts the window.
func TestEditStartsMissingRetentionWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.more = func(o *Options) { o.Hooks = unconfigured{} }
		c.startAll()
		s := c.servers[0]
		cfg := bucket("b", 3, api.FileStorage)
		cfg.Metadata = map[string]string{api.MetadataRetain: "1h"}
		c.configureAsOld(cfg, false)
		time.Sleep(time.Second)
		for _, server := range c.servers {
			waitStream(t, server, cfg.Name).configuring.Store(false)
		}
		expect := func(when string, want bool) {
			t.Helper()
			time.Sleep(5 * time.Second)
			for _, server := range c.servers {
				held := waitStream(t, server, cfg.Name).Machine().Freeze()
				retains := changelog.OpenArchive(held) != nil
				held.Release()
				if retains != want {
					t.Fatalf("%s: %s has a retention window: %v, want %v", when, server.ServerName(), retains, want)
				}
			}
		}
		edit := func(description string) {
			t.Helper()
			edited := *cfg
			edited.Description = description
			insist(t, "edit", func(done func(error)) {
				s.UpdateStream("$G", &edited, noLimits, func(_ *Stream, err error) { done(err) })
			})
		}
		expect("before an edit", false)
		edit(cfg.Description)
		expect("after an edit that changes nothing", false)
		edit("changed")
		expect("after an edit", true)
	})
}
