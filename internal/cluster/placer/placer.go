package placer

import (
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Groups is the placer's access to the meta group and to the streams that this server knows.
type Groups interface {
	// ReadMeta calls done(nil) once the local state includes every change that was acknowledged before the call.
	ReadMeta(done func(error))
	ProposeMeta(command []byte, w replica.Waiter)
	// MetaStatus returns the status of the meta group's local member.
	MetaStatus() replica.Status
	Streams() []Stream
}

// Stream is a stream as seen from this server. Values for the same stream are equal, and no method blocks.
type Stream interface {
	// Assignment returns the record that this server has acted on, which may lag behind the meta group.
	Assignment() *meta.Stream
	// Status returns the status of the local replica, or the zero value if there is none.
	Status() replica.Status
	// LeaderSince returns when the leader last changed.
	LeaderSince() time.Time
	// Purging reports whether a leadership transfer would interrupt a purge.
	Purging() bool
	// CanLead reports whether a member has the stream's state, and not only its log, and its server is fit to lead.
	CanLead(member uint64) bool
	// Converge makes one step of the change towards a set of voters, and reports whether the group has reached it
	// durably.
	Converge(voters []uint64) bool
	// Transfer asks a member to take over the local replica's leadership.
	Transfer(member uint64)
	// Claim asks the leader to transfer its leadership to the local replica.
	Claim()
}

// Options configure a placer.
type Options struct {
	ReplaceAfter time.Duration            // how long a server may be unreachable before its replicas move; 0 means forever
	BalanceAfter time.Duration            // 0 selects the default, balanceAfter
	DiskFull     func(server uint64) bool // reports whether a peer has no space for writes
	KeepsUp      func(server uint64) bool // reports whether a server is connected, and neither stalled nor sidelined
}

// Placer chooses the servers of replicas and their leaders, and changes the membership of Raft groups to match.
type Placer struct {
	host   *host.Host
	peers  *peers.Peers
	groups Groups
	opts   Options

	plansChanged atomic.Bool // a stream was given a plan
	healer       healer      // the plan loop's
	claimed      time.Time   // the plan loop's; see claimFromRemoved
}

// New returns a placer, which changes nothing until it runs.
func New(h *host.Host, p *peers.Peers, g Groups, o Options) *Placer {
	return &Placer{host: h, peers: p, groups: g, opts: o}
}

// NotePlan tells the placer that the meta group's plans have changed, so that its next round rereads them.
func (pl *Placer) NotePlan() { pl.plansChanged.Store(true) }

// openedMax bounds the streams in one meta.Opened command.
const openedMax = 1000

// recordOpened records in the meta group which unreplicated streams on this server have committed an entry. If the disk
// is later restored from a snapshot, that record is the only evidence that they had data.
func (pl *Placer) recordOpened() {
	if pl.groups.MetaStatus().Leader == 0 {
		return
	}
	var c meta.Opened
	for _, s := range pl.groups.Streams() {
		a := s.Assignment()
		if len(a.Replicas) > 1 || a.Opened || a.Config.Storage == api.MemoryStorage || len(c.Streams) == openedMax {
			continue
		}
		if st := s.Status(); st.Leading && st.Applied > replica.GenesisIndex {
			c.Streams = append(c.Streams, meta.StreamRef{Account: a.Account, Name: a.Config.Name, Group: a.Group})
		}
	}
	if len(c.Streams) > 0 {
		pl.groups.ProposeMeta(meta.Encode(meta.KindOpened, &c), meta.Outcome(func(error) {}))
	}
}

// AwaitMoves waits until fewer than MovesMax streams are moving. It returns false if the server is shutting down.
func (pl *Placer) AwaitMoves() bool {
	for {
		moving := 0
		for _, a := range pl.host.Meta().Streams("") {
			if a.Plan != nil {
				moving++
			}
		}
		if moving < MovesMax {
			return pl.host.Ctx.Err() == nil
		}
		if !loop.Sleep(pl.host.Ctx, planEvery) {
			return false
		}
	}
}
