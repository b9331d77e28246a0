package cluster

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// forget takes both copies of a server's identity.
func forget(t *testing.T, fsys vfs.FS) {
	t.Helper()
	for _, dir := range []string{"data", filepath.Join("data", host.CopiesDir)} {
		if err := fsys.Remove(filepath.Join(dir, host.IdentityFile)); err != nil {
			t.Fatal(err)
		}
	}
}

// A single server that does not know who it is has data that nobody else has: it stops, and says what to do.
func TestSingleServerWithoutIdentityRefuses(t *testing.T) {
	synctest.Test(t, testSingleServerWithoutIdentityRefuses)
}

func testSingleServerWithoutIdentityRefuses(t *testing.T) {
	fsys := vfs.NewMem()
	c := start(t, Options{FS: fsys})
	create(t, c, bucket("b", 1, api.FileStorage))
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	before := filesBelow(t, fsys, "data")
	forget(t, fsys)
	err := New(Options{FS: fsys, Dir: "data", Hooks: deaf{}, Logger: logger(t)}).Start()
	if err == nil || !strings.Contains(err.Error(), "restore the file from a backup") || !strings.Contains(err.Error(), host.IdentityFile) {
		t.Fatal(err)
	}
	if after := filesBelow(t, fsys, "data"); len(after) != len(before)-2 {
		t.Errorf("files %v, they were %v", after, before)
	}
}

// A server of a cluster that has lost its identity, and has its log, is the same server still: it keeps its replicas, the
// only ones of their buckets too, and takes another seat in the meta group.
func TestServerWithoutIdentityGoesByItsLog(t *testing.T) {
	synctest.Test(t, testServerWithoutIdentityGoesByItsLog)
}

func testServerWithoutIdentityGoesByItsLog(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	for i := range 3 { // One of them is on the server that forgets.
		create(t, c.servers[0], bucket(fmt.Sprint("only", i), 1, api.FileStorage))
		c.putAnywhere(0, fmt.Sprint("KV_only", i), fmt.Sprintf("$KV.only%d.k", i), "v")
	}
	before := c.settled("KV_b", 3)
	was := c.servers[1].Identity()
	c.servers[1].Close()
	forget(t, c.fs[1])
	c.start(1)
	c.formed(1)
	if now := c.servers[1].Identity(); now.Server != was.Server || now.Cluster != was.Cluster || now.Member == was.Member {
		t.Fatalf("it was %+v and is %+v", was, now)
	}
	c.seated(1, was.Member)
	if after := c.settled("KV_b", 3); !slices.Equal(after.Replicas, before.Replicas) {
		t.Errorf("replicas %v, they were %v", after.Replicas, before.Replicas)
	}
	for i := range 3 {
		name := fmt.Sprint("KV_only", i)
		at := slices.IndexFunc(c.servers, func(s *Cluster) bool {
			_, has := c.servers[0].Stream("$G", name).Assignment().On(s.ServerID())
			return has
		})
		if v, err := get(t, waitStream(t, c.servers[at], name), fmt.Sprintf("$KV.only%d.k", i)); err != nil || v != "v" {
			t.Errorf("%s on server %d: %q %v", name, at, v, err)
		}
	}
	c.servers[1].Close()
	c.start(1)
	c.formed(1)
	c.settled("KV_b", 3)
}

// A server of a cluster that nothing tells who it is joins as a new one. What it held is put aside, and nothing of it is
// deleted; its replicas are made anew in its place.
func TestServerWithoutAnythingJoinsAsNew(t *testing.T) {
	synctest.Test(t, testServerWithoutAnythingJoinsAsNew)
}

func testServerWithoutAnythingJoinsAsNew(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	for i := range 30 {
		c.putAnywhere(i%3, "KV_b", fmt.Sprintf("$KV.b.k%d", i), "v")
	}
	c.settled("KV_b", 3)
	was := c.servers[1].Identity()
	for _, s := range c.servers[1:] {
		s.Close()
	}
	forget(t, c.fs[1])
	held := 0
	for _, path := range filesBelow(t, c.fs[1], "data") {
		if strings.HasSuffix(path, ".wal") {
			b, err := host.ReadFile(c.fs[1], path)
			if err != nil {
				t.Fatal(err)
			}
			clear(b[:4096])
			clear(b[len(b)-4096:])
			if err := durable.Replace(c.fs[1], filepath.Join(filepath.Dir(path), filepath.Base(path)), ".new", b); err != nil {
				t.Fatal(err)
			}
		}
		// The timeline and the peers' positions name their servers, so they can stay.
		if !strings.HasPrefix(path, "data/"+"reserve") && !slices.Contains([]string{"data/lock", "data/timeline", "data/" + host.SeenFile}, path) {
			held++
		}
	}
	c.start(1)
	select { // One of three is left, and one does not know who it is: that is no majority.
	case <-c.servers[1].Formed():
		t.Fatal("it was admitted by a minority")
	default:
	}
	if names, err := c.fs[1].List("data"); err != nil || slices.ContainsFunc(names, func(n string) bool { return strings.HasPrefix(n, "identity-lost-") }) {
		t.Fatalf("put aside before anybody has answered: %v %v", names, err)
	}
	c.start(2)
	c.formed(1)
	if now := c.servers[1].Identity(); now.Server == was.Server || now.Cluster != was.Cluster || now.Member == was.Member {
		t.Fatalf("it was %+v and is %+v", was, now)
	}
	c.seated(1, was.Member)
	eventually(t, "a replica of the new server in the place of the old one's", func() bool {
		a := c.servers[0].Stream("$G", "KV_b").Assignment()
		_, old := a.On(was.Server)
		return !old && a.Plan == nil && len(a.Replicas) == 3
	})
	c.settled("KV_b", 3)
	names, err := c.fs[1].List("data")
	if err != nil {
		t.Fatal(err)
	}
	at := slices.IndexFunc(names, func(n string) bool { return strings.HasPrefix(n, "identity-lost-") })
	if at < 0 {
		t.Fatalf("nothing was put aside: %v", names)
	}
	if aside := filesBelow(t, c.fs[1], "data/"+names[at]); len(aside) != held {
		t.Errorf("%d files were put aside, it had %d: %v", len(aside), held, aside)
	}
}

// A founder that has lost what was agreed on before the meta group had a checkpoint must not take itself for the only one.
func TestFounderWithoutGenesisTakesANewSeat(t *testing.T) {
	synctest.Test(t, testFounderWithoutGenesisTakesANewSeat)
}

func testFounderWithoutGenesisTakesANewSeat(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	was := c.servers[1].Identity()
	c.servers[1].Close()
	for _, path := range filesBelow(t, c.fs[1], "data") { // As if the power had been cut before any checkpoint.
		if strings.HasPrefix(path, "data/"+host.MetaDir) || strings.HasSuffix(path, host.GenesisFile) {
			if err := c.fs[1].Remove(path); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.start(1)
	c.formed(1)
	c.seated(1, was.Member)
	c.settled("KV_b", 3)
}
