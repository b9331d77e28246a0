package cluster

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/sweep"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// sweptServer adapts a Cluster to sweep.Server.
type sweptServer struct{ c *Cluster }

func (c *Cluster) runSweeps() {
	sweep.Run(c.Ctx, c.stores.sweeps, sweptServer{c}, c.Log, checkpointAge)
}

func (w sweptServer) Replica(id wal.GroupID) (sweep.LocalReplica, error) {
	g := w.c.group(id)
	switch {
	case g == nil && !w.c.reconciler.caughtUp.Load():
		return nil, sweep.ErrReplica
	case g == nil || g.stream == nil || g.stream.hasNoReplica():
		return nil, nil
	}
	l := g.stream.local.Load()
	if l == nil {
		return nil, sweep.ErrReplica
	}
	return sweptReplica{g.stream, l}, nil
}

func (w sweptServer) GroupsOnDisk() (groups []wal.GroupID) {
	for _, s := range w.c.Streams() {
		if l := s.local.Load(); l != nil && l.kind != storeMemory {
			groups = append(groups, s.id)
		}
	}
	return groups
}

func (w sweptServer) SharedStore() storage.Sweeper {
	if rocks := w.c.stores.rocks.Load(); rocks != nil {
		return rocks
	}
	return nil
}

func (w sweptServer) Room() int64 {
	room, _ := w.c.upkeep.room.MeasureRoom()
	return room
}

// sweptReplica adapts a local replica to sweep.LocalReplica.
type sweptReplica struct {
	s *Stream
	l *local
}

func (r sweptReplica) Applied() uint64   { return r.l.machine.Applied().Index }
func (r sweptReplica) Durable() uint64   { return r.l.machine.Durable().Index }
func (r sweptReplica) Checkpoint() error { return r.inService(r.l.machine.Checkpoint) }

// inService runs background work on the engine of a running replica. The files of any other replica stay as they are.
func (r sweptReplica) inService(work func() error) error {
	r.s.maint.Lock()
	defer r.s.maint.Unlock()
	if r.l.closed || r.s.rep.Load() == nil || !checkEngine(r.s, r.l) {
		return sweep.ErrReplica
	}
	return work()
}

// RewriteBytes adds a quarter to the live data, for the index of a file engine and the upper levels of a database.
func (r sweptReplica) RewriteBytes() int64 {
	e, ok := r.l.engine.(storage.DiskUser)
	if !ok {
		return 0
	}
	bytes := e.LiveDiskBytes()
	if f, ok := e.(storage.Flusher); ok {
		bytes += f.Unflushed()
	}
	return bytes + bytes/4
}

func (r sweptReplica) BeginSweep(o storage.SweepOptions) storage.SweepStep {
	e, ok := r.l.engine.(storage.Sweeper)
	if !ok {
		return nil
	}
	step := e.BeginSweep(o)
	return func(space int64) (p storage.SweepProgress, err error) {
		err = r.inService(func() (err error) {
			p, err = step(space)
			return err
		})
		return p, err
	}
}

// Forget calls Replica.Forget on the replica's goroutine.
func (r sweptReplica) Forget(index uint64, force bool) error {
	result := make(chan error, 1)
	r.s.shard.Call(func() {
		if rep := r.s.rep.Load(); rep != nil && r.s.local.Load() == r.l {
			result <- rep.Forget(index, force)
		} else {
			result <- sweep.ErrReplica
		}
	})
	select {
	case err := <-result:
		return err
	case <-time.After(time.Second): // The shard ends with its account's last stream.
	case <-r.s.c.Ctx.Done():
	}
	return sweep.ErrReplica
}

// noteSnapshot requests a sweep of what a snapshot at index replaces, unless the replica is new.
func (s *Stream) noteSnapshot(index uint64) {
	if st, _ := s.c.Log.State(s.id); st.Last > replica.GenesisIndex {
		s.c.stores.sweeps.NoteSnapshot(s.id, index)
	}
}

// SweepStatus returns the state of this server's sweeps. Any goroutine may call it, also before the server has joined.
func (c *Cluster) SweepStatus() sweep.Status {
	if c.Meta() == nil { // The log may not be open yet.
		return sweep.Status{}
	}
	return c.stores.sweeps.Status(c.upkeep.room.Full() || c.Log.NoSpace())
}

// DescribeReader names a reader in sweep.Status. account is that of the stream that it reads, and is empty if the stream was
// deleted.
func (c *Cluster) DescribeReader(r storage.PinnedError) (account, text string) {
	var id wal.GroupID
	var member uint64
	_, _ = fmt.Sscanf(r.Engine, engineNameFormat, &id, &member)
	if g := c.group(id); g != nil && g.stream != nil {
		return g.stream.Account(), fmt.Sprintf("%s on stream %s of account %s", cmp.Or(r.Reader, "a read"), g.stream.Name(), g.stream.Account())
	}
	return "", "a reader of a deleted stream"
}

// DemandSweep starts the sweep of the stream's purges through a log index on this server, without regard to the budget, and
// returns its progress. It may be repeated.
func (s *Stream) DemandSweep(index uint64) sweep.Progress {
	if m := s.Machine(); m == nil || m.Applied().Index < index {
		return sweep.Progress{Delayed: sweep.Replica}
	}
	return s.c.stores.sweeps.Demand(s.id, index)
}
