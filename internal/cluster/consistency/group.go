package consistency

import (
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
)

// Group is the checker's view of a Raft group.
type Group interface {
	Name() string              // for messages
	Assignment() *meta.Stream  // nil for the meta group
	Leader() uint64            // server; 0 if unknown
	Members() []meta.Replica   // every member whose reports are accepted
	Seats() []meta.Replica     // the members that count toward a majority; excludes servers removed from the meta group
	Replica() *replica.Replica // the local member, or nil
	Call(func())               // runs a function on the goroutine that owns the local member

	// Diverged records that the local member must stay stopped until an operator chooses a replica.
	Diverged(member uint64, why error)
}

// Servers is the checker's view of the cluster. Messages may be lost.
type Servers interface {
	ServerID() uint64
	PeerName(server uint64) string
	Peer(server uint64) Peer
	SendReport(server uint64, payload []byte)
	SendPositions(server uint64, payload []byte)
}

// Peer describes another server. It is zero for an unreachable server.
type Peer struct {
	Since     time.Time // when it became reachable
	Positions bool      // it has streams, and so accepts log positions
}

// Wants reports whether the peer needs a log position that last changed at the given time. Positions were last sent at
// lastRound, so the peer needs this one if it has changed or the peer has connected since then.
func (p Peer) Wants(changed, lastRound time.Time) bool {
	return p.Positions && (!changed.Before(lastRound) || !p.Since.Before(lastRound))
}

// Undecided is the error of a replica that has intact files but is stopped until an operator chooses a replica.
type Undecided struct{ Why error }

func (u Undecided) Error() string { return u.Why.Error() }
