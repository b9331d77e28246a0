package cluster

import (
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
)

// A replica in memory has no checkpoint that would show that its log is missing.
func TestReplicaWhoseLogIsGoneIsReplaced(t *testing.T) {
	synctest.Test(t, testReplicaWhoseLogIsGoneIsReplaced)
}

func testReplicaWhoseLogIsGoneIsReplaced(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
	c.putAnywhere(0, "KV_m", "$KV.m.k", "v")
	server, dir := c.servers[2].ServerID(), c.servers[2].opts.Dir
	was, _ := c.settled("KV_m", 3).On(server)
	c.stopAll() // No leader remembers what it had acknowledged.
	if err := c.fs[2].RemoveAll(filepath.Join(dir, host.WALDir)); err != nil {
		t.Fatal(err)
	}
	c.startAll()
	if now, _ := c.settled("KV_m", 3).On(server); now.ID == was.ID {
		t.Errorf("replica %d votes again without its log", was.ID)
	}
	c.read(2, "KV_m", "$KV.m.k", "v")
}

// A restarted server replays old decisions. The log of a group that it once had to leave may be that of a later replica.
func TestReplayedRemovalLeavesLogAlone(t *testing.T) {
	synctest.Test(t, testReplayedRemovalLeavesLogAlone)
}

func testReplayedRemovalLeavesLogAlone(t *testing.T) {
	const group = 1 << 40
	c := newTrio(t, 3).servers[0]
	if err := host.WriteLog(c.Log, replica.Joining(group)); err != nil {
		t.Fatal(err)
	}
	rc := newReconciler(c)
	rc.removed.all = []*meta.Stream{{Group: group, Config: *bucket("b", 3, api.FileStorage), Replicas: []meta.Replica{{ID: 7, Server: c.ServerID()}}}}
	for _, caughtUp := range []bool{false, true} {
		rc.caughtUp.Store(caughtUp)
		rc.deleteRemoved()
		if _, there := c.Log.State(group); there == caughtUp {
			t.Errorf("caught up: %t, the log is there: %t", caughtUp, there)
		}
	}
}
