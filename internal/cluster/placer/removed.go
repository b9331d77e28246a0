package placer

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// transferIfRemoved transfers the leadership of streams away from this server once it is removed from the cluster. Only
// a stream's leader can move its replicas, and a removed server no longer receives the meta group's instructions to do
// so.
func (pl *Placer) transferIfRemoved() {
	m := pl.host.Meta()
	if self := m.Server(pl.host.ServerID()); self == nil || !self.Removed || self.Replaced {
		pl.claimFromRemoved()
		return
	}
	for _, s := range pl.groups.Streams() {
		st := s.Status()
		if !st.Leading {
			continue
		}
		for _, id := range st.Conf.GetVoters() {
			if to := m.Server(s.Assignment().ServerOf(id)); to != nil && !to.Removed && pl.peers.Live(to.ID) && st.CanTakeOver(id) && s.CanLead(id) {
				s.Transfer(id)
				break
			}
		}
	}
}

// claimEvery is the interval between attempts to take leadership from a removed server. It is long because a failed
// transfer blocks writes until it times out.
const claimEvery = 5 * time.Second

// claimFromRemoved requests the leadership of streams that a removed server still leads, which happens if that server
// has not learned of its removal. Only the first live replica of each stream makes the
// request.
func (pl *Placer) claimFromRemoved() {
	if time.Since(pl.claimed) < claimEvery {
		return
	}
	m := pl.host.Meta()
	removed := func(server uint64) bool { s := m.Server(server); return s != nil && s.Removed && !s.Replaced }
	if !slices.ContainsFunc(pl.peers.PeerIDs(), removed) {
		return
	}
	pl.claimed = time.Now()
	for _, s := range pl.groups.Streams() {
		if !removed(s.Assignment().ServerOf(s.Status().Leader)) {
			continue
		}
		replicas := s.Assignment().Replicas
		first := slices.IndexFunc(replicas, func(r meta.Replica) bool { return !removed(r.Server) && pl.peers.Live(r.Server) })
		if first >= 0 && replicas[first].Server == pl.host.ServerID() {
			s.Claim()
		}
	}
}
