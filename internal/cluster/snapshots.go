package cluster

import (
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/cluster/transfer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// snapshots sends a group's state to members that are too far behind for its log. The state is streamed from the sender's
// engine into the receiver's (package transfer), labeled with the group and the member. Raft's message follows it, and is
// handed to Raft with a token once the state is stored and verified. See ADR 84.
//
// This file has the sender, snapshot_receive.go the receiver, and snapshot_space.go their use of disk space.
type snapshots struct {
	host      *host.Host
	peers     *peers.Peers
	registry  *registry
	ledger    *quota.Ledger
	transfers *transfer.Transfers
	space     snapshotSpace

	forLogOnly chan *rebuildRequest // snapshots that bypass Raft; the repairer takes them

	mu     sync.Mutex
	tokens map[string]chan func(error) // staged snapshots that wait for Raft to ask for them; see claim
	issued uint64                      // the last token
	busy   map[memberOf]bool           // members that are being sent a state
	failed map[memberOf]failure        // members for whom that came to nothing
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
	snapSendersMax = 2 // states sent at a time
	labelBytes     = 16

	snapRetryMin = time.Second
	snapRetryMax = 30 * time.Second
)

func newSnapshots(h *host.Host, p *peers.Peers, reg *registry, ledger *quota.Ledger, rate int64) *snapshots {
	s := &snapshots{
		host: h, peers: p, registry: reg, ledger: ledger, forLogOnly: make(chan *rebuildRequest),
		tokens: make(map[string]chan func(error)),
		busy:   make(map[memberOf]bool), failed: make(map[memberOf]failure),
	}
	s.transfers = transfer.New(transfer.Options{Post: s.post, Go: h.Go, Ctx: h.Ctx, Rate: rate, Admit: s.admit, Consume: s.receive})
	return s
}

func (s *snapshots) post(server uint64, frame []byte) error {
	err := s.peers.SendFlow(server, peer.LaneBulk, peer.FlowSnapshots, peer.KindSnapshot, func(b []byte) []byte { return append(b, frame...) })
	if errors.Is(err, peer.ErrFull) {
		return transfer.ErrFull
	}
	return err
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
	s.space.forget(g)
	maps.DeleteFunc(s.failed, func(m memberOf, _ failure) bool { return m.group == g })
}

// transmit sends one state and waits for the receiver's word.
func (s *snapshots) transmit(g *group, r *replica.Replica, to uint64, m *pb.Message, wanted func() error) (transfer.Sent, error) {
	hold := newSnapshotHold(s, g, r, m.GetTo())
	sent, err := s.transfers.Send(transfer.State{
		ID: rand.Uint64(), To: to, Label: label(g.id, m.GetTo()), Space: g.diskBytes(),
		Wanted: func() error {
			if known := s.host.Meta().Server(to); known != nil && known.Removed && !s.peers.Responsive(to) {
				return errors.New("the snapshot's recipient was removed from the cluster and does not respond") // The transfer would block those to other servers.
			}
			if err := wanted(); err != nil {
				return err
			}
			return hold.check(time.Now())
		},
		Write: func(w io.Writer) ([]byte, error) {
			at, err := hold.write(w)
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
	hold.ended(err)
	return sent, err
}

func label(g wal.GroupID, member uint64) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, uint64(g)), member)
}
