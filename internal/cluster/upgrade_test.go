package cluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestDowngradeIsRefusedOnceTheFormatIsUsed(t *testing.T) {
	for name, metadata := range map[string]map[string]string{"leases": {"cleat.reads": "lease"}, "retention": {"cleat.retain": "1h"}} {
		runInBubble(t, name, func(t *testing.T) {
			c := newTrio(t, 3)
			c.formatRecorded()
			s, old := c.servers[0], c.servers[1]
			greet := func(format int) error {
				extra := fmt.Appendf(nil, `{"meta_format":%d,"meta_latest":%d}`, meta.FormatBase, format)
				return peerHandler{s}.Greet(peer.Hello{Server: old.id.server, Name: old.ServerName(), Extra: extra})
			}
			create(t, s, bucket("plain", 3, api.FileStorage))
			if err := checkDowngrade(s.Meta(), old.id.server, meta.FormatRetain); err != nil {
				t.Fatalf("with a plain bucket: %v", err)
			}
			cfg := bucket("b", 3, api.FileStorage)
			cfg.Metadata = metadata
			create(t, s, cfg)
			if err := greet(meta.FormatRetain); err == nil || !strings.Contains(err.Error(), `"KV_b" needs format 9`) {
				t.Errorf("the older build was told: %v", err)
			}
			joining := peer.Hello{Server: old.id.server + 1, Name: "new", Extra: fmt.Appendf(nil, `{"meta_latest":%d}`, meta.FormatRetain)}
			if err := (peerHandler{s}).Greet(joining); err == nil || !strings.Contains(err.Error(), `"KV_b" needs format 9`) {
				t.Errorf("a new server with the older build was told: %v", err)
			}
			if !s.Understands(meta.Format) {
				t.Error("the refused server lowered the format")
			}
		})
	}
}

// A join request can outlive its sender's handshake, which is forgotten when a server with the same name connects. A
// lower format would switch off retention and leases in every bucket that is configured meanwhile.
func TestJoinWithoutHandshakeKeepsTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.formatRecorded()
		s := c.servers[0]
		s.bootstrapper.validateJoin(&joinRequest{Server: &meta.Server{ID: 12345, Name: "gone", Route: "10.9.9.9:6222"}})
		time.Sleep(5 * time.Second)
		if !s.Understands(meta.Format) {
			t.Errorf("the format fell to %d", s.UpgradeStatus().Format)
		}
	})
}

func TestDowngradeIsRefusedWithTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.formatRecorded()
		cfg := bucket("b", 3, api.FileStorage)
		cfg.AllowAtomicPublish = true
		create(t, c.servers[0], cfg)
		err := checkDowngrade(c.servers[0].Meta(), c.servers[1].id.server, meta.FormatBareMembers-1)
		if err == nil || !strings.Contains(err.Error(), `"KV_b" needs format 10`) {
			t.Errorf("the older build was told: %v", err)
		}
	})
}

func TestHeldFormat(t *testing.T) {
	runInBubble(t, "cluster", func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.more = func(o *Options) { o.HoldFormat = true }
		c.startAll()
		expect := func(when string, format int) {
			t.Helper()
			time.Sleep(5 * time.Second)
			for _, s := range c.servers {
				if status := s.UpgradeStatus(); status.Format != format || (len(status.Inactive) == 0) != (format == meta.Format) {
					t.Fatalf("%s: %s reports %+v, want format %d", when, s.ServerName(), status, format)
				}
			}
		}
		stop := func(i int) {
			if err := c.servers[i].Close(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
		}
		replaceAll := func() {
			for i := range c.servers {
				stop(i)
				c.fs[i] = vfs.NewMem()
				c.start(i)
				c.formed(i)
				time.Sleep(10 * time.Second)
			}
		}
		expect("after the start", meta.FormatHeld)
		replaceAll()
		expect("after all servers were replaced", meta.FormatHeld)

		stop(2)
		refused := make(chan error, 1)
		c.servers[0].FinalizeUpgrade(func(err error) { refused <- err })
		if err := <-refused; err == nil || !strings.Contains(err.Error(), "n2 is unreachable") {
			t.Errorf("finalizing without n2: %v", err)
		}
		c.start(2)
		expect("after a refusal", meta.FormatHeld)

		insist(t, "finalize", c.servers[0].FinalizeUpgrade)
		expect("after finalizing", meta.Format)
		replaceAll()
		expect("after replacing servers that still have the flag", meta.Format)
	})
	runInBubble(t, "single server", func(t *testing.T) {
		fs := vfs.NewMem()
		for _, run := range []struct{ hold, raised bool }{{true, false}, {true, false}, {false, true}, {true, true}} {
			s := start(t, Options{FS: fs, Name: "solo", HoldFormat: run.hold})
			time.Sleep(time.Second)
			if s.Understands(meta.Format) != run.raised || !s.Understands(meta.FormatHeld) {
				t.Errorf("%+v: the format is %d", run, s.UpgradeStatus().Format)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}
