package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/transfer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

const (
	installPoll = 10 * time.Millisecond // see awaitClaim
	awaitedFor  = 5 * time.Minute       // without an offer
)

// stager is a state machine that stores a snapshot before it is decided whether to install it.
type stager interface {
	StageSnapshot(io.Reader) (storage.Staged, error)
	InstallStaged(storage.Staged) error
}

var _, _ stager = (*stream.Stream)(nil), (*meta.Machine)(nil)

// receiver finds the running replica that a label names.
func (s *snapshots) receiver(label []byte) (*group, *replica.Replica, error) {
	if len(label) != labelBytes {
		return nil, nil, errors.New("malformed label")
	}
	id, member := binary.LittleEndian.Uint64(label), binary.LittleEndian.Uint64(label[8:])
	if g := s.registry.group(wal.GroupID(id)); g != nil {
		if r := g.rep.Load(); r != nil && r.ID() == member && r.Status().Stopped == nil {
			return g, r, nil
		}
	}
	return nil, nil, fmt.Errorf("there is no replica %d of group %d", member, id)
}

func (s *snapshots) admit(_ uint64, label []byte) error {
	g, _, err := s.receiver(label)
	if err == nil {
		g.awaits.Set(time.Now())
	}
	return err
}

// awaited returns an error that describes the progress of the local replica's first snapshot. It returns nil if no
// snapshot has been offered for a long time, because the cause is then elsewhere; checkVoting still applies.
func (s *snapshots) awaited(g *group, member uint64, now time.Time) error {
	if s.space.lacks(memberOf{g.id, member}, now) {
		return errors.New("the local replica cannot be rebuilt, because the disk has too little free space")
	}
	if size, ok := s.transfers.Incoming(label(g.id, member)); ok {
		return fmt.Errorf("the local replica is receiving a snapshot (%d bytes so far)", size)
	}
	if now.Sub(g.awaits.Get()) < awaitedFor {
		return errors.New("the local replica is waiting for a snapshot from another server")
	}
	return nil
}

// receive stores a snapshot as it arrives, and installs it if it is intact and still needed.
func (s *snapshots) receive(a *transfer.Arrival) error {
	g, r, err := s.receiver(a.Label)
	if err != nil {
		return err
	}
	in, err := s.reserve(g, r, a)
	if err != nil {
		return err
	}
	defer in.release()
	g.receiving.Add(1)
	defer g.receiving.Add(-1)
	if g.inMemory() {
		state, err := in.peek()
		if err != nil {
			return err
		}
		fits := in.reserveMemory(state)
		if !fits && g.storedBytes() > 0 {
			return s.receiveWithoutRoom(in, state.Applied)
		}
	}
	if r.LogOnly() {
		return s.receiveLogOnly(in, nil)
	}
	machine := r.Machine().(stager)
	staged, m, err := in.stage(machine)
	if err != nil {
		return err
	}
	defer staged.Discard()
	done := s.awaitClaim(g, r, m)
	if done == nil {
		return s.host.Ctx.Err() // Raft has ignored the snapshot, which is no failure.
	}
	if g.stream != nil {
		g.stream.maint.Lock()
		defer g.stream.maint.Unlock()
	}
	err = machine.InstallStaged(staged)
	done(err)
	return err
}

// stage stores the snapshot beside the machine's state, verifies it, and returns it with Raft's message.
func (in *inbound) stage(machine stager) (storage.Staged, *pb.Message, error) {
	staged, err := machine.StageSnapshot(in)
	if err != nil {
		return nil, nil, in.failed(err)
	}
	in.release()
	m, err := in.verify(staged.Applied())
	if err != nil {
		staged.Discard()
		return nil, nil, err
	}
	if in.g.stream != nil {
		in.g.stream.noteSnapshot(staged.Applied().Index)
	}
	return staged, m, nil
}

func (in *inbound) verify(at storage.Applied) (*pb.Message, error) {
	trailer, err := in.arrival.Verify()
	if err != nil {
		return nil, err
	}
	m, err := snapshotMessage(trailer, at)
	if err != nil {
		return nil, fmt.Errorf("the snapshot is unusable: %w", err)
	}
	if m.GetTo() != in.r.ID() || !in.g.c.hostsMember(in.g, in.r, m.GetFrom(), in.arrival.From) {
		return nil, errors.New("the snapshot names the wrong sender or recipient")
	}
	return m, nil
}

// snapshotMessage decodes the Raft message that follows a snapshot, and checks that it describes the state at at.
func snapshotMessage(trailer []byte, at storage.Applied) (*pb.Message, error) {
	_, m, rest, err := peer.DecodeMessage(trailer)
	if err != nil {
		return nil, err
	}
	want := m.GetSnapshot().GetMetadata()
	if m.GetType() != pb.MsgSnap || want == nil || len(rest) > 0 {
		return nil, errors.New("no snapshot message")
	}
	// Raft would ignore it, and its sender would take it for installed.
	if conf := want.GetConfState(); !slices.Contains(slices.Concat(conf.GetVoters(), conf.GetVotersOutgoing(), conf.GetLearners()), m.GetTo()) {
		return nil, fmt.Errorf("replica %d was no longer a member when the snapshot was taken", m.GetTo())
	}
	if at.Index != want.GetIndex() || at.Term != want.GetTerm() {
		return nil, fmt.Errorf("the received snapshot is at term/index %d/%d, but its sender announced %d/%d", at.Term, at.Index, want.GetTerm(), want.GetIndex())
	}
	_, err = replica.DecodeConf(at.Conf)
	return m, err
}

// awaitClaim hands the message of a staged snapshot to Raft. If Raft wants the snapshot installed, it returns the function
// that reports the outcome. It returns nil as soon as Raft has ignored it, because the snapshot holds disk space and one of
// its sender's slots. While another one is being installed, Raft may still ask for this one.
func (s *snapshots) awaitClaim(g *group, r *replica.Replica, m *pb.Message) (done func(error)) {
	claimed := make(chan func(error), 1)
	s.mu.Lock()
	s.issued++
	token := fmt.Sprint(s.issued)
	s.tokens[token] = claimed
	s.mu.Unlock()
	m.Snapshot.Data = []byte(token)
	g.shard.Receive(r, m)

	installing := make(chan bool, 1)
	for poll, wait := time.After(0), true; wait; {
		select {
		case done := <-claimed:
			return done
		case <-poll:
			g.shard.Call(func() { installing <- r.Installing() }) // Queued behind the message.
		case wait = <-installing:
			poll = time.After(installPoll)
		case <-s.host.Ctx.Done():
			wait = false
		}
	}
	s.claim(token, nil) // Withdraws the token, unless Raft has just claimed it.
	return <-claimed
}

// claim makes the goroutine that has staged a snapshot install it, and call done. It reports whether the token was valid.
func (s *snapshots) claim(token string, done func(error)) bool {
	s.mu.Lock()
	claimed := s.tokens[token]
	delete(s.tokens, token)
	s.mu.Unlock()
	if claimed != nil {
		claimed <- done
	}
	return claimed != nil
}
