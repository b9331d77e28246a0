package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// The members of a leaderless stream exchange log reports, which describe what is left of each member's Raft log. Each
// server can then explain the cause in its server log and health check, and name the server to recover from. Only an
// operator may force a new Raft group from the surviving data; see Recover.
const (
	quorumLossAfter = 5 * time.Second // default for Options.quorumLossAfter
	surveyEvery     = 2 * time.Second // capped at quorumLossAfter
	reportTTL       = 3 * surveyEvery // how long a report is valid
)

const quorumLossHelp = `see "A bucket has lost its quorum" in docs/recovery.md`

// minorityHelp replaces all other advice on a server that cannot know whether the unreachable servers are gone.
const minorityHelp = "This server reaches no majority of the cluster, so the others may be serving without it; " +
	"check their state and the connections to them"

// quorumDiagnoser determines why streams have no leader. It runs on the reconciler's goroutine.
type quorumDiagnoser struct {
	host    *host.Host
	peers   *peers.Peers
	after   time.Duration
	surveys map[wal.GroupID]*survey // of the streams without a leader
}

// survey holds the log reports of one stream's members.
type survey struct {
	since   time.Time // when the leader was first missed
	sent    time.Time // when this server last reported
	reports map[uint64]receivedReport
	why     string // the last diagnosis logged
}

type receivedReport struct {
	replica.Remains
	at time.Time
}

func newQuorumDiagnoser(h *host.Host, p *peers.Peers, after time.Duration) *quorumDiagnoser {
	return &quorumDiagnoser{host: h, peers: p, after: cmp.Or(after, quorumLossAfter), surveys: make(map[wal.GroupID]*survey)}
}

// check finds out why a file-backed stream has had no leader for a while. A quarantined local replica does not run Raft
// and cannot see the leader itself. In that case, led is the last time at which another member claimed to be the
// leader.
func (d *quorumDiagnoser) check(s *Stream, led time.Time) {
	a, st := s.Assignment(), s.status()
	if st.Leader != 0 && !st.CutOff || time.Since(led) < d.after || len(a.Members()) == 1 || s.hasNoReplica() || a.GivenUp {
		d.forget(s)
		return
	}
	v := d.surveys[s.id]
	if v == nil {
		v = &survey{since: time.Now(), reports: make(map[uint64]receivedReport)}
		d.surveys[s.id] = v
	}
	if time.Since(v.since) <= d.after || time.Since(v.sent) < min(surveyEvery, d.after) {
		return
	}
	v.sent = time.Now()
	why, text := d.diagnose(s, v)
	if why == "" {
		s.leaderless.Store(nil)
	} else if why != v.why {
		s.leaderless.Store(&text)
		s.logLeaderless(text)
	}
	v.why = why
}

func (d *quorumDiagnoser) forget(s *Stream) {
	delete(d.surveys, s.id)
	s.leaderless.Store(nil)
}

// diagnose tells the other members what is left of this server's log for the stream. From the reports received so far,
// it then works out why the stream has no leader; see explain.
func (d *quorumDiagnoser) diagnose(s *Stream, v *survey) (why, text string) {
	if err := s.obstacle(); err != nil {
		return err.Error(), err.Error() + d.peers.ConnectionErrors()
	}
	if silent := d.unreachable(s); len(silent) > 0 {
		why = "no leader, and these servers with a replica do not answer: " + strings.Join(silent, ", ")
		if !d.peers.ReachesMajority() {
			return why + " (minority)", why + ". " + minorityHelp + d.peers.ConnectionErrors()
		}
		return why, fmt.Sprintf("%s. Start them (if their data is gone, %s)%s", why, quorumLossHelp, d.peers.ConnectionErrors())
	}
	here := d.lostLocalMembers(s)
	if own := d.localReport(s); own != nil {
		here = append(here, *own)
	}
	for _, r := range here {
		d.record(s, r)
		f := repairFrame{Group: uint64(s.id), Member: r.Member, Remains: &r}
		for _, m := range s.members() {
			if m.Server != d.host.ServerID() {
				f.send(d.peers, m.Server)
			}
		}
	}
	all := v.fresh()
	for _, r := range s.Assignment().Replicas {
		if d.departed(r.Server) {
			all = append(all, replica.Remains{Member: r.ID, Lost: true})
		}
	}
	return d.explain(s, all)
}

func (d *quorumDiagnoser) departed(server uint64) bool {
	return d.host.Meta().Departed(server, d.peers.IsUp)
}

// lostLocalMembers returns log reports for this server's lost replicas that are still voters. They remain voters
// because their replacement cannot be committed without a quorum.
func (d *quorumDiagnoser) lostLocalMembers(s *Stream) (all []replica.Remains) {
	a := s.Assignment()
	self, _ := a.On(d.host.ServerID())
	for _, r := range a.Replicas {
		if r.Server != d.host.ServerID() || r.ID == self.ID || !slices.Contains(a.Lost, r.ID) {
			continue
		}
		if d.host.Records.Get(engineName(s.id, r.ID)).State == repair.Lost {
			all = append(all, replica.Remains{Member: r.ID, Lost: true})
		}
	}
	return all
}

// localReport describes what is left of the local replica's log. It returns nil if that cannot be determined now.
func (d *quorumDiagnoser) localReport(s *Stream) *replica.Remains {
	st, _ := d.host.Log.State(s.id)
	switch h := s.health.get(); {
	case !h.Established():
		return nil // A report must remain true after a crash.
	case h.State.NeedsLog():
		r := &replica.Remains{Member: h.Replica, Lost: h.State == repair.Lost, Commit: st.Hard.Commit}
		if open := s.local.Load(); open != nil && open.id == h.Replica {
			r.Commit = max(r.Commit, open.engine.Applied().Index)
		}
		if !r.Lost {
			r.Waits = "its log lost entries that may have been committed, and no other member has them"
		}
		return r
	case h.State == repair.Frozen && st.Damage != nil:
		return &replica.Remains{Member: h.Replica, Waits: "its log was corrupted after it was frozen"}
	case h.State == repair.Frozen:
		f := frozenOf(h)
		return &f.Remains
	case h.State == repair.LogOnly:
		return &replica.Remains{Member: h.Replica, Waits: "its state is lost and must be copied from an intact replica"}
	}
	r := s.rep.Load()
	if r == nil {
		return nil
	}
	result := make(chan *replica.Remains, 1)
	s.shard.Call(func() {
		remains, err := r.Remains()
		if err != nil {
			result <- nil
			return
		}
		result <- &remains
	})
	return <-result
}

// record stores a member's report.
func (d *quorumDiagnoser) record(s *Stream, r replica.Remains) {
	if v := d.surveys[s.id]; v != nil {
		v.reports[r.Member] = receivedReport{r, time.Now()}
	}
}

func (v *survey) fresh() (all []replica.Remains) {
	for _, h := range v.reports { // order: sorted below
		if time.Since(h.at) < reportTTL {
			all = append(all, h.Remains)
		}
	}
	slices.SortFunc(all, func(a, b replica.Remains) int { return cmp.Compare(a.Member, b.Member) })
	return all
}

// unreachable names the unreachable servers with a replica. It omits removed and replaced servers, which cannot be
// restarted.
func (d *quorumDiagnoser) unreachable(s *Stream) (all []string) {
	for _, r := range s.Assignment().Replicas {
		if !d.peers.Connected(r.Server) && !d.departed(r.Server) {
			all = append(all, fmt.Sprintf("%q", d.peers.PeerName(r.Server)))
		}
	}
	return all
}

// explain returns two explanations of why the stream has no leader: the bare cause, and a full text that adds each
// member's log position and advice for the operator.
func (d *quorumDiagnoser) explain(s *Stream, all []replica.Remains) (why, text string) {
	var voters []uint64
	for _, r := range s.Assignment().Replicas {
		voters = append(voters, r.ID)
	}
	why, best := replica.Diagnose(voters, all)
	if why == "" {
		return "", ""
	}
	if slices.ContainsFunc(voters, func(id uint64) bool {
		return !slices.ContainsFunc(all, func(r replica.Remains) bool { return r.Member == id })
	}) {
		return why, "no leader: " + why // The missing report may be that of the best replica, or of a working majority.
	}
	var have []string
	for _, r := range all {
		what := fmt.Sprintf("intact up to log entry %d of term %d", r.LastIndex, r.LastTerm)
		switch {
		case r.Lost:
			what = "lost"
		case r.Waits != "":
			what = "waiting"
		}
		have = append(have, fmt.Sprintf("%d on %q: %s", r.Member, d.peers.PeerName(s.server(r.Member)), what))
	}
	advice := "restore it from a backup"
	if best != 0 {
		advice = fmt.Sprintf(`get its data from server %q with "cleat cluster recover", or %s`, d.peers.PeerName(s.server(best)), advice)
	}
	return why + advice, fmt.Sprintf("no leader: %s (replicas: %s). If this persists, %s: %s", why, strings.Join(have, "; "), advice, quorumLossHelp)
}
