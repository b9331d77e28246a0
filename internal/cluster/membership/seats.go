package membership

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/placement"
	"github.com/cleatkv/cleat/internal/replica"
)

// absentAfter is how long a server may be unresponsive before a learner takes its vote in the meta group. It is short
// and independent of Options.ReplaceAfter, because moving a vote copies no data.
const absentAfter = 3 * time.Second

// absence tracks since when servers have been unresponsive. The roster updates it.
type absence struct {
	mu    sync.Mutex
	since map[uint64]time.Time
}

func (a *absence) update(all []*meta.Server, live func(server uint64) bool, now time.Time) {
	since := make(map[uint64]time.Time)
	for _, s := range all {
		if !live(s.ID) {
			since[s.ID] = now
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, t := range a.since { // order: each is copied alone
		if _, still := since[id]; still {
			since[id] = t
		}
	}
	a.since = since
}

// servers returns the servers that have been unresponsive for absentAfter.
func (a *absence) servers(now time.Time) map[uint64]bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	absent := make(map[uint64]bool)
	for id, t := range a.since { // order: a map again
		absent[id] = now.Sub(t) >= absentAfter
	}
	return absent
}

// planMeta makes the next change to the meta group's voters and learners, if this server is the meta group's leader.
func (ro *Roster) planMeta(now time.Time) {
	m := ro.host.Meta()
	ro.absence.update(m.Servers(), ro.peers.Live, now)
	st := ro.metaLog.MetaStatus()
	if !st.Leading {
		return
	}
	voters := ro.chooseVoters(&st, ro.absence.servers(now))
	if len(voters) == 0 {
		voters = []uint64{st.Leader} // This server is removed, and no successor has caught up yet.
	}
	var learners []uint64
	for _, s := range m.AllServers() {
		// A removed server stays a learner of the meta group only while it is up and streams need it for a quorum. Once
		// it is no longer a learner, it gets no updates from the meta group, so it is never told to delete its
		// replicas. "cleat cluster recover" can then still use them.
		if !slices.Contains(voters, s.Member) && (!s.Removed || ro.peers.IsUp(s.ID) && len(ro.dependents(s)) > 0) {
			learners = append(learners, s.Member)
		}
	}
	ro.metaLog.ConvergeMeta(voters, learners)
}

// chooseVoters picks up to meta.VotersMax voters for the meta group: live servers first, spread over the zones. Ties go
// to the leader and then to the current voters, so the choice is stable. A learner is considered only once it has
// caught up, because a membership change waits for every learner that it promotes.
func (ro *Roster) chooseVoters(st *replica.Status, absent map[uint64]bool) (voters []uint64) {
	seniority := func(s *meta.Server) int {
		switch {
		case s.Member == st.Leader:
			return 0
		case slices.Contains(st.Conf.GetVoters(), s.Member):
			return 1
		}
		return 2
	}
	servers := slices.DeleteFunc(ro.host.Meta().Servers(), func(s *meta.Server) bool {
		return seniority(s) == 2 && (!ro.peers.Live(s.ID) || !st.CaughtUp(s.Member))
	})
	slices.SortStableFunc(servers, func(a, b *meta.Server) int { return seniority(a) - seniority(b) })
	seats := make([]placement.Server, len(servers))
	for i, s := range servers {
		seats[i] = placement.Server{Tags: s.Tags, Online: !absent[s.ID]}
	}
	for _, i := range (placement.Rules{UniqueTag: ro.host.Options.Route.UniqueTag}).Rank(seats)[:min(len(seats), meta.VotersMax)] {
		voters = append(voters, servers[i].Member)
	}
	return voters
}
