package cluster

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type undroppable struct{ storage.Store }

func (undroppable) Drop(string) error { return syscall.EIO }

// The storage of a removed replica remains, and after a restart the server sees the old assignment first. The test runs
// its own reconcilers to control what they see when.
func TestRemovedReplicaLeavesSuccessorsLogAlone(t *testing.T) {
	for _, engine := range []string{"file", api.StorageRocksDB} {
		runInBubble(t, engine, func(t *testing.T) {
			const group, term = 1 << 40, 77
			servers := prepareTrio(t, 3)
			servers.more = func(o *Options) { o.repairEvery = time.Hour }
			servers.startAll()
			c := servers.servers[0]
			old := meta.Stream{
				Account: "$G", Group: group, Revision: 1, Config: *bucket("b", 1, api.FileStorage),
				Replicas: []meta.Replica{{ID: 7, Server: c.ServerID()}}, Genesis: []uint64{7},
			}
			old.Config.Metadata = map[string]string{"cleat.storage": engine}
			next := old
			next.Replicas = []meta.Replica{{ID: 8, Server: servers.servers[1].ServerID()}, {ID: 10, Server: c.ServerID()}}

			rc := newReconciler(c)
			rc.current.Store(true)
			succeed(t, rc.addStream(&old))
			servers.putAnywhere(0, "KV_b", "$KV.b.k", "v")
			s, kind := c.Stream("$G", "KV_b"), storeOf(&old.Config)
			succeed(t, s.Machine().Checkpoint())
			c.stores.byKind[kind] = undroppable{c.stores.byKind[kind]}
			s.assign.Store(&next)
			if err := rc.matchReplica(s); !errors.Is(err, syscall.EIO) || s.rep.Load() == nil {
				t.Fatalf("the successor does not run beside the old storage: %v", err)
			}
			s.closeReplica()
			succeed(t, host.WriteLog(c.Log, wal.Update{Group: group, Hard: &wal.HardState{Term: term, Vote: 8}}))
			c.Close()

			servers.start(0)
			c = servers.servers[0]
			rc = newReconciler(c)
			err := rc.addStream(&old)
			if s = c.Stream("$G", "KV_b"); err != nil || s.local.Load() != nil {
				t.Errorf("the removed replica was opened: %v", err)
			}
			rc.current.Store(true)
			s.assign.Store(&next)
			succeed(t, rc.matchReplica(s))
			if st, _ := c.Log.State(group); st.Hard.Term != term || st.Hard.Vote != 8 || s.rep.Load() == nil {
				t.Errorf("the successor does not run with its vote: %+v", st)
			}
		})
	}
}

// A log with missing segments reports that at every start, until all streams are known and their losses recorded.
func TestEvidenceStaysUntilLossesAreRecorded(t *testing.T) {
	const lostGroup = 100
	fs := vfs.NewMem()
	for i, life := range []struct {
		caughtUp bool
		record   error // the outcome of writing it
		evident  bool  // at the start
	}{{false, nil, true}, {true, syscall.ENOSPC, true}, {true, nil, true}, {true, nil, false}} {
		log, err := wal.Open(wal.Options{FS: fs, Dir: host.WALDir, ServerID: 1, ClusterID: 1, Existing: true})
		succeed(t, err)
		if st, _ := log.State(lostGroup); (st.Damage != nil) != life.evident {
			t.Errorf("start %d: damage: %v", i, st.Damage)
		}
		h, _ := repair.Health{}.Run(repair.Event{Kind: repair.LogLost, Replica: 7}, func(repair.Health, repair.Action) error { return life.record })
		lost := new(Stream)
		lost.health.now.Store(&h)
		c := &Cluster{Host: &host.Host{Log: log}, registry: &registry{streams: map[meta.Key]*Stream{{Name: "sound"}: {}, {Name: "lost"}: lost}}}
		rc := newReconciler(c)
		rc.caughtUp.Store(life.caughtUp)
		rc.releaseEvidence()
		succeed(t, host.WriteLog(log, replica.Genesis(meta.MetaGroup))) // Segments are deleted after a write.
		succeed(t, log.Close())
	}
}
