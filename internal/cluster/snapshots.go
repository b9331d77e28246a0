package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/cluster/transfer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// snapshots carries the state of groups to members that are too far behind for their log. Raft's
// message holds a token only; the state travels apart (package transfer), labelled with the group and
// the member that it is for, and with the message behind it. The message is handed to Raft when the state
// is whole and was found sound.
type snapshots struct {
	host      *host.Host
	peers     *peers.Peers
	registry  *registry
	ledger    *quota.Ledger
	transfers *transfer.Transfers

	forLogOnly chan *arrivedState // states that bypass Raft; the repairer takes them

	mu     sync.Mutex
	tokens map[string]*transfer.Arrival // whole states that wait for Raft to ask for them
	busy   map[memberOf]bool            // members that are being sent a state
	failed map[memberOf]failure         // members for whom that came to nothing
}

// arrivedState is a state for a log-only replica.
type arrivedState struct {
	s  *Stream
	r  *replica.Replica
	at *pb.SnapshotMetadata
	a  *transfer.Arrival
}

type memberOf struct {
	group  wal.GroupID
	member uint64
}

// failure makes the next try wait: to make a state costs much.
type failure struct {
	next time.Time
	wait time.Duration
}

const (
	snapSendersMax = 2  // states sent at a time
	statesMax      = 16 // states that wait for the repairer
	labelBytes     = 16

	installPoll = 10 * time.Millisecond // see await

	awaitedFor = 5 * time.Minute // without an offer

	snapRetryMin = time.Second
	snapRetryMax = 30 * time.Second
)

func newSnapshots(h *host.Host, p *peers.Peers, reg *registry, ledger *quota.Ledger, rate int64) *snapshots {
	s := &snapshots{
		host: h, peers: p, registry: reg, ledger: ledger, forLogOnly: make(chan *arrivedState, statesMax),
		tokens: make(map[string]*transfer.Arrival),
		busy:   make(map[memberOf]bool), failed: make(map[memberOf]failure),
	}
	s.transfers = transfer.New(transfer.Options{
		FS: h.Options.FS, Dir: filepath.Join(h.Options.Dir, host.SnapshotDir),
		Post: s.post, Go: h.Go, Ctx: h.Ctx, Rate: rate,
		Admit: s.admit, Check: check, Take: s.take, Room: s.room,
	})
	return s
}

func (s *snapshots) post(server uint64, frame []byte) error {
	err := s.peers.SendFlow(server, peer.LaneBulk, peer.FlowSnapshots, peer.KindSnapshot, func(b []byte) []byte { return append(b, frame...) })
	if errors.Is(err, peer.ErrFull) {
		return transfer.ErrFull
	}
	return err
}

// room keeps what the log and the engines need to go on.
func (s *snapshots) room() error {
	if s.ledger.Full() {
		return fmt.Errorf("server %q has too little disk space for the snapshot", s.host.Options.Name)
	}
	return nil
}

// send begins to send the group's state to a member, in the background. Both outcomes are reported
// to Raft, always. It runs on the replica's owner.
func (s *snapshots) send(g *group, r *replica.Replica, to uint64, m *pb.Message) {
	member := m.GetTo()
	report := func(err error) {
		g.shard.Call(func() { r.ReportSnapshot(member, err == nil) })
	}
	wanted := func() error {
		if st := r.Status(); st.Leader != r.ID() || st.Term != m.GetTerm() {
			return errors.New("this server is no longer the leader")
		}
		return nil
	}
	if err := s.begin(g, r, to, m, wanted, report); err != nil {
		report(err)
		return
	}
	// From here on the member finds what follows the state in the log.
	r.KeepLog(member)
}

var (
	errStateUnderWay = errors.New("cluster: a snapshot is already being sent to that member")
	errStateLater    = errors.New("cluster: a snapshot cannot be sent now")
)

// begin sends the group's state to a member in the background, for as long as it is wanted, behind a message that
// says what it is. If it has begun, done hears once how that has ended.
func (s *snapshots) begin(g *group, r *replica.Replica, to uint64, m *pb.Message, wanted func() error, done func(error)) error {
	key := memberOf{g.id, m.GetTo()}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.busy[key]:
		return errStateUnderWay
	case len(s.busy) >= snapSendersMax || to == 0 || time.Now().Before(s.failed[key].next):
		return errStateLater
	}
	s.busy[key] = true
	s.host.Go(func() {
		began := time.Now()
		sent, err := s.transmit(g, r, to, m, wanted)
		s.ended(key, err)
		done(err)
		log := g.logger().With("server", s.peers.PeerName(to))
		switch {
		case err == nil:
			log.Info("Sent snapshot", "bytes", sent.Bytes, "duration", time.Since(began).Round(time.Millisecond),
				"resent_bytes", sent.Again, "reconnects", sent.Broken)
		case s.host.Ctx.Err() == nil:
			log.Warn("Failed to send snapshot", "error", err)
		}
	})
	return nil
}

// ended records the outcome of a transfer.
func (s *snapshots) ended(key memberOf, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.busy, key)
	if err == nil {
		delete(s.failed, key)
		return
	}
	wait := min(max(2*s.failed[key].wait, snapRetryMin), snapRetryMax)
	s.failed[key] = failure{time.Now().Add(wait), wait}
}

// forget is for a group that is gone.
func (s *snapshots) forget(g wal.GroupID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.failed, func(m memberOf, _ failure) bool { return m.group == g })
}

// transmit sends one state and waits for the receiver's word.
func (s *snapshots) transmit(g *group, r *replica.Replica, to uint64, m *pb.Message, wanted func() error) (transfer.Sent, error) {
	return s.transfers.Send(transfer.State{
		ID: rand.Uint64(), To: to, Label: label(g.id, m.GetTo()),
		Wanted: func() error {
			if known := s.host.Meta().Server(to); known != nil && known.Removed && !s.peers.Responsive(to) {
				return errors.New("the snapshot's recipient was removed from the cluster and does not respond") // The transfer would block those to other servers.
			}
			return wanted()
		},
		Write: func(w io.Writer) ([]byte, error) {
			at, err := r.Machine().WriteSnapshot(roomy{s, w})
			if err != nil {
				return nil, err
			}
			conf, err := replica.DecodeConf(at.Conf)
			if err != nil {
				return nil, err
			}
			// The state is newer than Raft's message says; the message must tell its true position.
			m.Snapshot = &pb.Snapshot{Metadata: &pb.SnapshotMetadata{Index: &at.Index, Term: &at.Term, ConfState: conf}}
			return peer.AppendMessage(nil, uint64(g.id), m), nil
		},
	})
}

// roomy is a writer that stops when the disk is full.
type roomy struct {
	s *snapshots
	w io.Writer
}

func (w roomy) Write(p []byte) (int, error) {
	if err := w.s.room(); err != nil {
		return 0, err
	}
	return w.w.Write(p)
}

func label(g wal.GroupID, member uint64) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, uint64(g)), member)
}

// receiver finds the replica that a label speaks of.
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
	if err != nil {
		return err
	}
	g.awaits.Set(time.Now())
	return s.room()
}

// awaited returns an error that describes the progress of the local replica's first snapshot. It returns nil if no
// snapshot has been offered for a long time, because the cause is then elsewhere; checkVoting still applies.
func (s *snapshots) awaited(g *group, member uint64, now time.Time) error {
	if size, ok := s.transfers.Incoming(label(g.id, member)); ok {
		return fmt.Errorf("the local replica is receiving a snapshot (%d bytes so far)", size)
	}
	if now.Sub(g.awaits.Get()) < awaitedFor {
		return errors.New("the local replica is waiting for a snapshot from another server")
	}
	return nil
}

// check reads a whole state: it must be what the message behind it says.
func check(label []byte, state io.Reader, trailer []byte) error {
	_, m, rest, err := peer.DecodeMessage(trailer)
	if err != nil {
		return err
	}
	want := m.GetSnapshot().GetMetadata()
	if m.GetType() != pb.MsgSnap || want == nil || len(rest) > 0 {
		return errors.New("no snapshot message")
	}
	// Raft would ignore it, and its sender would take it for installed.
	if conf := want.GetConfState(); !slices.Contains(slices.Concat(conf.GetVoters(), conf.GetVotersOutgoing(), conf.GetLearners()), m.GetTo()) {
		return fmt.Errorf("replica %d was no longer a member when the snapshot was taken", m.GetTo())
	}
	sr, err := storage.NewSnapshotReader(state)
	if err != nil {
		return err
	}
	at := sr.State().Applied
	if at.Index != want.GetIndex() || at.Term != want.GetTerm() {
		return fmt.Errorf("the received snapshot is at term/index %d/%d, but its sender announced %d/%d", at.Term, at.Index, want.GetTerm(), want.GetIndex())
	}
	if _, err := replica.DecodeConf(at.Conf); err != nil {
		return err
	}
	for {
		if _, err := sr.Next(); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// take has the whole state: the message goes to Raft, with a token by which Install finds the file.
func (s *snapshots) take(a *transfer.Arrival) {
	g, r, err := s.receiver(a.Label)
	if err != nil {
		a.Done(err)
		return
	}
	_, m, _, err := peer.DecodeMessage(a.Trailer)
	if err != nil || m.GetTo() != r.ID() || !g.c.hostsMember(g, r, m.GetFrom(), a.From) {
		a.Done(errors.New("the snapshot names the wrong sender or recipient"))
		return
	}
	if r.LogOnly() {
		select {
		case s.forLogOnly <- &arrivedState{s: g.stream, r: r, at: m.GetSnapshot().GetMetadata(), a: a}:
		default:
			a.Done(errors.New("too many snapshots are pending on this server"))
		}
		return
	}
	s.mu.Lock()
	s.tokens[a.Path] = a
	s.mu.Unlock()
	m.Snapshot.Data = []byte(a.Path)
	g.shard.Receive(r, m)
	s.host.Go(func() { s.await(g, r, a) })
}

// await releases a state as soon as Raft has ignored it, since it holds one of its sender's slots. While another one is being
// installed Raft may still ask for it.
func (s *snapshots) await(g *group, r *replica.Replica, a *transfer.Arrival) {
	installing := make(chan bool, 1)
	for s.unclaimed(a.Path) {
		g.shard.Call(func() { installing <- r.Installing() }) // Queued behind the message.
		select {
		case <-s.host.Ctx.Done():
			return
		case wait := <-installing:
			if !wait && s.redeem(a.Path) != nil {
				a.Done(nil)
				return
			}
		}
		if !loop.Sleep(s.host.Ctx, installPoll) {
			return
		}
	}
}

func (s *snapshots) unclaimed(token string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tokens[token] != nil
}

func (s *snapshots) redeem(token string) *transfer.Arrival {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.tokens[token]
	delete(s.tokens, token)
	return a
}

func (s *snapshots) installFile(r *replica.Replica, path string) error {
	f, err := s.host.Options.FS.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if st, ok := r.Owner().(*group); ok && st.stream != nil {
		st.stream.maint.Lock()
		defer st.stream.maint.Unlock()
	}
	return r.Machine().InstallSnapshot(f)
}
