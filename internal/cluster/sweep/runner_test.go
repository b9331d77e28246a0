package sweep

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// fakeServer has replicas that only count bytes.
type fakeServer struct {
	*Queue
	room     int64
	replicas map[wal.GroupID]*fakeReplica
}

func (s *fakeServer) GroupsOnDisk() []wal.GroupID  { return nil }
func (s *fakeServer) SharedStore() storage.Sweeper { return nil }

func (s *fakeServer) Replica(g wal.GroupID) (LocalReplica, error) { return s.replicas[g], nil }

func (s *fakeServer) Room() int64 {
	room := s.room
	for _, r := range s.replicas {
		if r.pinned {
			room -= r.written
		}
	}
	return room
}

type fakeReplica struct {
	size, stepBytes, written int64
	pinned                   bool // a reader keeps all that it replaces
}

func (r *fakeReplica) Applied() uint64           { return 1 }
func (r *fakeReplica) Durable() uint64           { return 1 }
func (r *fakeReplica) RewriteBytes() int64       { return r.size }
func (r *fakeReplica) Checkpoint() error         { return nil }
func (r *fakeReplica) Forget(uint64, bool) error { return nil }

func (r *fakeReplica) BeginSweep(storage.SweepOptions) storage.SweepStep {
	return func(space int64) (p storage.SweepProgress, err error) {
		if r.stepBytes > space {
			err = storage.ErrSweepSpace
		} else {
			p.Written, r.written = r.stepBytes, r.written+r.stepBytes
		}
		if r.pinned {
			p.Held = r.written
		}
		p.Done = r.written >= r.size
		return p, err
	}
}

// run runs the sweeps during test. The replicas may be read once it has returned.
func (s *fakeServer) run(t *testing.T, test func()) {
	fs := vfs.NewMem()
	log, err := wal.Open(wal.Options{FS: fs, Dir: "wal", ServerID: 1, ClusterID: 1, SegmentBytes: 64 << 10})
	if err != nil {
		t.Fatal(err)
	}
	s.Queue = NewQueue(Options{FS: fs, Path: "sweeps", Logger: slog.New(slog.DiscardHandler)})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { Run(ctx, s.Queue, s, log, 10*time.Second) })
	defer func() {
		cancel()
		running.Wait()
		if err := log.Close(); err != nil && !errors.Is(err, wal.ErrClosed) {
			t.Error(err)
		}
	}()
	test()
}

func (s *fakeServer) unfinished(g wal.GroupID) (is bool) {
	s.with(func(s *schedule, _ time.Time) { is = s.pending[g] != nil || s.active[g] != nil })
	return is
}

func TestSmallSweepsOvertakeALargeOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{room: 100 * gib, replicas: map[wal.GroupID]*fakeReplica{
			1: {size: 100 * gib, stepBytes: gib}, 2: {size: 8 * mib, stepBytes: mib}, 3: {size: 64 * mib, stepBytes: mib},
		}}
		s.run(t, func() {
			s.NotePurge(1, 1)
			time.Sleep(30 * time.Second)
			s.NotePurge(2, 1)
			s.NotePurge(3, 1)
			time.Sleep(40 * time.Second)
			if s.unfinished(2) {
				t.Error("the small bucket waits for the pace of the large one")
			}
			time.Sleep(2 * time.Minute)
			if s.unfinished(3) || !s.unfinished(1) {
				t.Error("the medium bucket waits for the large one")
			}
		})
		if written := s.replicas[1].written; written > 2*gib {
			t.Errorf("%d MiB were written in three minutes", written/mib)
		}
	})
}

func TestAllSweepsTogetherTakeHalfOfTheRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{room: 200 * mib, replicas: map[wal.GroupID]*fakeReplica{}}
		for g := range wal.GroupID(5) {
			s.replicas[g+1] = &fakeReplica{size: gib, stepBytes: mib, pinned: true}
		}
		s.run(t, func() {
			for g := range s.replicas {
				s.NotePurge(g, 1)
			}
			time.Sleep(2 * time.Minute)
			if st := s.Status(false); st.Overdue != DiskFull {
				t.Errorf("%+v", st)
			}
		})
		if room := s.Room(); room < 99*mib || room > 102*mib {
			t.Errorf("%d MiB are left for writes", room/mib)
		}
	})
}

// A sweep that began before its purge is applied would miss the purged values.
func TestSweepWaitsUntilItsPurgeIsApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &fakeReplica{size: mib, stepBytes: mib}
		s := &fakeServer{room: gib, replicas: map[wal.GroupID]*fakeReplica{1: r}}
		s.run(t, func() {
			s.NotePurge(1, r.Applied()+1)
			time.Sleep(2 * time.Minute)
			if !s.unfinished(1) {
				t.Error("the sweep has finished")
			}
		})
		if r.written > 0 {
			t.Errorf("the sweep has written %d bytes", r.written)
		}
	})
}
