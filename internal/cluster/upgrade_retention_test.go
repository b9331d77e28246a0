package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// Earlier builds could record a departed server with the lowest format, and a bucket that was configured meanwhile has
// no retention window. An edit starts the window.
func TestEditStartsMissingRetentionWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.more = holdFormat // The format cannot fall once it has risen.
		c.startAll()
		s := c.servers[0]
		gone := meta.Server{ID: 12345, Name: "gone", Route: "10.9.9.9:6222", Format: meta.FormatBase}
		insist(t, "join", func(done func(error)) {
			s.ProposeMeta(meta.Encode(meta.KindJoinServer, &meta.JoinServer{Server: gone}), WaiterFunc(func(_ any, err error) { done(err) }))
		})
		for _, known := range s.Meta().Servers() {
			if known.ID != gone.ID {
				raised := *known
				raised.Format = meta.Format
				insist(t, "raise", func(done func(error)) {
					s.ProposeMeta(meta.Encode(meta.KindJoinServer, &meta.JoinServer{Server: raised}), meta.Outcome(done))
				})
			}
		}
		cfg := bucket("b", 3, api.FileStorage)
		cfg.Metadata = map[string]string{api.MetadataRetain: "1h"}
		create(t, s, cfg)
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
		expect("at the lowered format", false)

		insist(t, "remove", func(done func(error)) { s.RemoveServer(gone.ID, done) })
		c.formatRecorded()
		expect("after the format recovered", false)
		edit(cfg.Description)
		expect("after an edit that changes nothing", false)
		edit("changed")
		expect("after an edit", true)
	})
}
