package consistency

import (
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
)

// Group is what the checks need of a Raft group.
type Group interface {
	Name() string              // for people
	Assignment() *meta.Stream  // nil for the meta group
	Leader() uint64            // server; 0 if unknown
	Members() []meta.Replica   // all that may speak for it
	Seats() []meta.Replica     // those of them that count: none on a server that was removed from the meta group
	Replica() *replica.Replica // the local member, or nil
	Call(func())               // runs a function on the goroutine that owns the local member

	// Diverged records that the local member has to stay stopped until an operator has chosen.
	Diverged(member uint64, why error)
}

// Servers is what the checks need of the cluster. What is sent may be lost.
type Servers interface {
	ServerID() uint64
	PeerName(server uint64) string
	Peer(server uint64) Peer
	SendReport(server uint64, payload []byte)
	SendStandings(server uint64, payload []byte)
}

// Peer says what another server understands. It is zero for one that cannot be reached.
type Peer struct {
	Since                                time.Time // it has been reachable
	ChecksStreams, ChecksMeta, Standings bool
}

// Wants reports whether a standing has to be sent: it has changed since the last round, or the server has connected since.
func (p Peer) Wants(changed, lastRound time.Time) bool {
	return p.Standings && (!changed.Before(lastRound) || !p.Since.Before(lastRound))
}

// Undecided is the error of a replica whose files are intact, and that was stopped for an operator to choose.
type Undecided struct{ Why error }

func (u Undecided) Error() string { return u.Why.Error() }
