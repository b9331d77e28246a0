package cluster

import (
	"bytes"
	"errors"
	"io"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// A follower stages a snapshot beside its outdated state. If a memory stream does not fit twice, the follower discards that
// state first, and is log-only until the snapshot is installed. It keeps its Raft id, its log and its vote.
//
// Invariant: a member discards its state only if its log lacks a committed entry, and it accepts no entry until it has
// a state again. So the majority that has the last committed entry includes no such member. The discarded state is of no
// use either, because the member cannot win an election, or apply that entry, before it has installed a snapshot.
const (
	displacedReason = "it fell behind, and the memory limit has no room for a snapshot beside its outdated copy"

	// indexBytes is roughly the memory that a message takes beyond its stored size.
	indexBytes = 100
)

// isDisplaced reports whether a log-only replica has discarded its state to make room for a snapshot.
func isDisplaced(h *repair.Health) bool {
	return h.State == repair.LogOnly && h.Text == displacedReason
}

// peek returns the summary at the start of the snapshot. Read still returns the whole snapshot.
func (in *inbound) peek() (storage.SnapshotState, error) {
	var start bytes.Buffer
	sr, err := storage.NewSnapshotReader(io.TeeReader(in.arrival, &start))
	if err != nil {
		return storage.SnapshotState{}, err
	}
	in.source = io.MultiReader(&start, in.arrival)
	return sr.State(), nil
}

// reserveMemory sets memory aside for a snapshot until it is released, and reports whether it fits beside everything else.
func (in *inbound) reserveMemory(state storage.SnapshotState) (fits bool) {
	var held int64
	for _, s := range in.s.registry.Streams() {
		if s.inMemory() {
			held += s.storedBytes()
		}
	}
	p, room := &in.s.space, quota.ReadHeap().Room(held)
	p.mu.Lock()
	defer p.mu.Unlock()
	in.memory = int64(state.Bytes + indexBytes*state.Msgs)
	p.memory += in.memory
	return p.memory <= room
}

// receiveWithoutRoom handles a snapshot that does not fit beside the replica's state.
func (s *snapshots) receiveWithoutRoom(in *inbound, at storage.Applied) error {
	if replica.Lacks(s.host.Log, in.g.id, replica.Entry(at)) {
		return s.receiveLogOnly(in, &at)
	}
	// The log has caught up, but the sender may not know that. Raft ignores the snapshot, and tells it.
	if _, err := io.Copy(io.Discard, in); err != nil {
		return err
	}
	m, err := in.verify(at)
	if err != nil {
		return err
	}
	done := s.awaitClaim(in.g, in.r, m)
	if done != nil {
		err = errors.New("the snapshot was not stored, because the log has its last entry")
		done(err)
	}
	return err
}

// displace makes a healthy replica log-only, if its log lacks the committed entry at. The reconciler calls it.
func (rp *repairer) displace(s *Stream, member uint64, at storage.Applied) {
	l := s.local.Load()
	if l == nil || l.id != member || s.gone.Load() || s.health.state() != repair.Sound || s.status().Stopped != nil {
		return
	}
	s.closeReplica() // Keeps the log from changing.
	if !replica.Lacks(rp.host.Log, s.id, replica.Entry(at)) {
		rp.resume(s)
		return
	}
	err := rp.handle(s, repair.Event{Kind: repair.StateLost, Replica: member, Cause: errors.New(displacedReason)})
	if err != nil {
		return // Retried by tick.
	}
	if e, ok := l.engine.(*memory.Engine); ok {
		e.Free()
	}
	rp.job(s).sourceSeen = time.Now()
}
