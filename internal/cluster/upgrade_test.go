package cluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestDowngradeIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.formatRecorded()
		s := c.servers[0]
		for _, id := range []uint64{c.servers[1].ServerID(), 12345} { // a member, and a new server
			extra := fmt.Appendf(nil, `{"meta_latest":%d}`, meta.Format-1)
			if err := (peerHandler{s}).Greet(peer.Hello{Server: id, Name: "old", Extra: extra}); err == nil || !strings.Contains(err.Error(), "cannot be downgraded") {
				t.Errorf("the older build was told: %v", err)
			}
		}
		for _, fsys := range c.fs {
			eventually(t, "the directory is marked", func() bool { return markOf(t, fsys) == meta.Format })
		}
	})
}

// markOf returns the format that a build needs to open a data directory.
func markOf(t *testing.T, fsys vfs.FS) int {
	id, _, err := host.ReadIdentity(fsys, "data")
	if err != nil {
		t.Fatal(err)
	}
	return id.Format
}

// A build without random stream ids replays the creation of a stream under another id.
func TestMetaGroupRewrittenByOldBuild(t *testing.T) {
	for seed, want := range map[uint64]bool{0: true, 7: false} {
		engine, err := memory.NewStore().Open("meta", storage.Options{})
		if err != nil {
			t.Fatal(err)
		}
		m, err := meta.New(engine, host.GenesisEntry([]uint64{1}), nil)
		if err != nil {
			t.Fatal(err)
		}
		at, create := m.Applied(), &meta.CreateStream{Account: "$G", Config: *bucket("b", 1, api.FileStorage), Servers: []uint64{1}, Seed: seed}
		at.Index++
		if _, err := m.Apply(at, 1, [][]byte{meta.Encode(meta.KindCreateStream, create)}); err != nil {
			t.Fatal(err)
		}
		logs := []wal.GroupID{meta.MetaGroup, wal.GroupID(m.Streams("")[0].IssuedAt()<<32 | 7)}
		if got := rewritten(m, logs); got != want {
			t.Errorf("seed %d: rewritten is %v", seed, got)
		}
	}
}

// A join request can outlive its sender's handshake, which is forgotten when a server with the same name connects. A
// lower format would switch off retention and leases in every bucket that is configured meanwhile.
func TestJoinWithoutHandshakeKeepsTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.formatRecorded()
		s := c.servers[0]
		requestJoin(t, s, 12345, `{"server": {"id": 12345, "name": "gone", "route": "10.9.9.9:6222"}}`)
		time.Sleep(5 * time.Second)
		if !s.Understands(meta.Format) {
			t.Errorf("the format fell to %d", s.UpgradeStatus().Format)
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
				if status := s.UpgradeStatus(); status.Format != format || format == meta.Format && len(status.Inactive) > 0 {
					t.Fatalf("%s: %s reports %+v, want format %d", when, s.ServerName(), status, format)
				}
				if mark := markOf(t, s.opts.FS); mark != format {
					t.Fatalf("%s: the directory of %s has format %d", when, s.ServerName(), mark)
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
		expect("after the start", meta.FormatMin)
		replaceAll()
		expect("after all servers were replaced", meta.FormatMin)

		stop(2)
		refused := make(chan error, 1)
		c.servers[0].FinalizeUpgrade(func(err error) { refused <- err })
		if err := <-refused; err == nil || !strings.Contains(err.Error(), "n2 is unreachable") {
			t.Errorf("finalizing without n2: %v", err)
		}
		c.start(2)
		expect("after a refusal", meta.FormatMin)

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
			if s.Understands(meta.Format) != run.raised || !s.Understands(meta.FormatMin) || (markOf(t, fs) == meta.Format) != run.raised {
				t.Errorf("%+v: the format is %d", run, s.UpgradeStatus().Format)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}
