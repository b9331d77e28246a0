package dismiss

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
)

// A server cannot tell by itself which of its clients have a session, because it may have no replica, and a session can
// pass to a new connection without a write. The bucket's leader therefore announces its sessions to all servers, and
// every replica announces the sessions that end. Both use a peer.KindSessions frame:
//
//	| opHeld | account | stream | ttl uvarint | owner ... |    | opEnded | owner ... |
//	owner: | name 8 | conn 8 |    little endian; see broker.Presence
const (
	opHeld = iota
	opEnded
)

const (
	// AnnounceEvery is how often a bucket's leader must call Held.
	AnnounceEvery = time.Second

	// Ended sessions are announced again to every server that reconnects, because a session usually ends while its
	// owner's server is unreachable. These constants bound how long and how many are remembered.
	endedKept = time.Hour
	endedMax  = 1 << 16
)

type endedSession struct {
	owner broker.Owner
	at    time.Time
}

func (s *Service) attach() {
	c := s.opts.Peers
	c.Handle(peer.KindSessions, s.receive)
	c.WatchPeers(func(server uint64, _ string, up bool) {
		if up {
			s.mu.Lock()
			owners := ownersOf(s.ended[:len(s.ended)-s.unsent])
			s.mu.Unlock()
			s.send([]uint64{server}, []byte{opEnded}, owners)
		}
	})
}

// Held announces the owners of a bucket's sessions to all servers.
func (s *Service) Held(cs *cluster.Stream, owners []broker.Owner) {
	b, ttl := bucketOf(cs), cs.Config().SessionTTL()
	s.held(b, ttl, owners)
	head := fields.AppendBytes(fields.AppendBytes([]byte{opHeld}, b.account), b.stream)
	s.send(s.opts.Peers.PeerIDs(), binary.AppendUvarint(head, uint64(ttl)), owners)
}

func (s *Service) held(b bucket, ttl time.Duration, owners []broker.Owner) {
	now := time.Now()
	for _, c := range s.opts.Broker.ClientsOf(owners) {
		s.record(c, func(r *reliance) {
			r.sessions[b] = session{ttl, now}
			delete(r.registering, b)
		})
	}
}

// Ended disconnects the owners of ended sessions, on all servers. It does not block. The connections close at the next
// periodic check, so that a client that has revoked its own session receives the reply first.
func (s *Service) Ended(owners []broker.Owner) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, owner := range owners {
		s.ended = append(s.ended, endedSession{owner, now})
	}
	s.unsent += len(owners)
}

func (s *Service) announceEnded(now time.Time) {
	s.mu.Lock()
	owners := ownersOf(s.ended[len(s.ended)-s.unsent:])
	for s.unsent = 0; len(s.ended) > endedMax || len(s.ended) > 0 && now.Sub(s.ended[0].at) > endedKept; {
		s.ended = s.ended[1:]
	}
	s.mu.Unlock()
	if len(owners) > 0 {
		s.dismissOwners(owners)
		s.send(s.opts.Peers.PeerIDs(), []byte{opEnded}, owners)
	}
}

func ownersOf(ended []endedSession) (owners []broker.Owner) {
	for _, e := range ended {
		owners = append(owners, e.owner)
	}
	return owners
}

func (s *Service) dismissOwners(owners []broker.Owner) {
	for _, c := range s.opts.Broker.ClientsOf(owners) {
		if conn := c.Dismissible(); conn != nil {
			conn.Dismiss(broker.DismissSessionEnded)
		}
	}
}

func (s *Service) send(servers []uint64, head []byte, owners []broker.Owner) {
	const ownersPerFrame = 4096
	for some := range slices.Chunk(owners, ownersPerFrame) {
		for _, server := range servers {
			// Losing a frame is harmless. opHeld is sent periodically, and opEnded again after a reconnect and by the
			// other replicas.
			_ = s.opts.Peers.SendPeer(server, peer.LaneRequests, peer.KindSessions, func(b []byte) []byte {
				b = append(b, head...)
				for _, owner := range some {
					b = owner.Append(b)
				}
				return b
			})
		}
	}
}

func (s *Service) receive(_ uint64, payload []byte) error {
	d := fields.Reader{B: payload}
	op := d.Byte()
	var b bucket
	var ttl time.Duration
	if op == opHeld {
		b, ttl = bucket{string(d.Bytes()), string(d.Bytes())}, time.Duration(d.Uvarint())
	}
	var owners []broker.Owner
	for len(d.B) > 0 && !d.Bad {
		owners = append(owners, broker.Owner{Name: d.Uint64(), Conn: d.Uint64()})
	}
	switch {
	case d.Bad:
		return forward.ErrMalformed
	case op == opHeld:
		s.held(b, ttl, owners)
	case op == opEnded:
		s.dismissOwners(owners)
	}
	return nil
}
