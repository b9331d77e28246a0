package membership

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// MetaGroup is this server's access to the meta group. Only ReadMeta, ProposeMeta and MetaLeader may be called
// before the server has formed.
type MetaGroup interface {
	// ReadMeta calls done(nil) once the local state includes every change that was acknowledged before the call.
	ReadMeta(done func(error))
	ProposeMeta(command []byte, w replica.Waiter)
	// MetaLeader returns the server that leads the group, or 0.
	MetaLeader() uint64
	// MetaStatus returns the status of the local member.
	MetaStatus() replica.Status
	// ConvergeMeta makes one step of the change towards a Raft configuration. The local member must be the leader.
	ConvergeMeta(voters, learners []uint64)
}

// Roster maintains the meta group's server records and its set of voters. It records this server's name, address and
// format, removes servers, and handles replaced servers that return.
type Roster struct {
	host    *host.Host
	peers   *peers.Peers
	metaLog MetaGroup
	answers func(server uint64) bool // see Witness.Answers

	succession succession
	absence    absence
	removing   chan struct{} // a semaphore, held while a removal is checked and proposed
}

// NewRoster returns a roster. answers reports whether this server or any peer is connected to a server.
func NewRoster(h *host.Host, p *peers.Peers, g MetaGroup, answers func(server uint64) bool) *Roster {
	return &Roster{host: h, peers: p, metaLog: g, answers: answers, removing: make(chan struct{}, 1)}
}

const (
	rosterEvery   = 200 * time.Millisecond
	regreetRounds = 5 // rounds between checks for servers that must repeat their handshake
)

// Maintain periodically updates the server records and the meta group's voters, until the server stops.
func (ro *Roster) Maintain() {
	for round := range loop.Every(ro.host.Ctx, rosterEvery, nil) {
		now := time.Now()
		ro.introduce()
		ro.settleReturns(now)
		ro.planMeta(now)
		if round%regreetRounds == 0 {
			ro.peers.DropDowngraded()
			ro.dismissPredecessors()
		}
	}
}

// votes reports whether a member has a vote in the meta group.
func votes(g MetaGroup, member uint64) bool {
	conf := g.MetaStatus().Conf
	return slices.Contains(conf.GetVoters(), member) || slices.Contains(conf.GetVotersOutgoing(), member)
}

// introduce keeps this server's record in the meta group up to date.
func (ro *Roster) introduce() {
	self := ro.peers.Self()
	known := ro.host.Meta().Server(self.ID)
	if known == nil || known.Removed {
		return
	}
	if peers.Unlocated(self.Route) {
		self.Route = known.Route // Nobody has called since this server was started.
	}
	self.Name, self.Format = ro.nameToRecord(known), known.Format
	if ro.host.Identity().Format >= meta.FormatMin { // Until then, only the Barrier raises formats.
		self.Format = ro.peers.OfferedFormat()
	}
	if known.Name == self.Name && known.Route == self.Route && known.Format == self.Format && slices.Equal(known.Tags, self.Tags) {
		return
	}
	if ro.metaLog.MetaLeader() != 0 {
		ro.metaLog.ProposeMeta(meta.Encode(meta.KindJoinServer, &meta.JoinServer{Server: self, Prior: known}), meta.Outcome(func(error) {}))
	}
}
