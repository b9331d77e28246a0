package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/sweep"
)

// A replica that has not applied a purge has no job for it yet, although it still has the values.
func TestLaggingReplicaReportsNoFinishedSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := create(t, start(t, Options{Name: "solo"}), bucket("b", 1, api.FileStorage))
		if _, err := put(t, s, "$KV.b.k", "v"); err != nil {
			t.Fatal(err)
		}
		applied := s.Machine().Applied().Index
		if p := s.DemandSweep(applied); !p.Done {
			t.Errorf("without a purge: %+v", p)
		}
		if p := s.DemandSweep(applied + 100); p.Done || p.Delayed != sweep.Replica {
			t.Errorf("before the purge is applied: %+v", p)
		}
	})
}

// A health check can arrive before the log is open.
func TestSweepStatusIsEmptyBeforeTheServerHasJoined(t *testing.T) {
	c := New(Options{FS: vfs.NewMem(), Dir: "data", Name: "new", Hooks: deaf{}, Logger: logger(t)})
	c.stores.sweeps.NoteRemoval()
	if st := c.SweepStatus(); st.Pending != 0 {
		t.Errorf("the status is %+v", st)
	}
}
