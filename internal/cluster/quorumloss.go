package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// The members of a stream that has no leader report to each other what they have, so that the log and the health check of each
// server can say why, and from which server to recover. Forcing a new group is an operator's decision, see Recover.
const (
	quorumLossAfter = 5 * time.Second // unless Options.quorumLossAfter says otherwise
	surveyEvery     = 2 * time.Second // and quorumLossAfter at most
	remainsFor      = 3 * surveyEvery // how long a report counts
)

const quorumLossHelp = `see "A bucket has lost its quorum" in docs/recovery.md`

// surveyor finds out why streams have no leader. It runs on the reconciler's goroutine.
type surveyor struct {
	host    *host
	peers   *peers
	after   time.Duration
	surveys map[wal.GroupID]*survey // of the streams without a leader
}

// survey is what the members of one stream have reported.
type survey struct {
	since time.Time // the leader has been missing
	sent  time.Time // when this server last reported
	heard map[uint64]heardRemains
	why   string // the diagnosis that was logged last
}

type heardRemains struct {
	replica.Remains
	at time.Time
}

func newSurveyor(h *host, p *peers) *surveyor {
	return &surveyor{host: h, peers: p, after: cmp.Or(h.opts.quorumLossAfter, quorumLossAfter), surveys: make(map[wal.GroupID]*survey)}
}

// look surveys a stream on disk that has been without a leader for a while. led is when a quarantined replica last heard of one.
func (sv *surveyor) look(s *Stream, led time.Time) {
	a, st := s.Assignment(), s.status()
	if st.Leader != 0 && !st.CutOff || time.Since(led) < sv.after || len(a.Members()) == 1 || s.hasNoReplica() || a.GivenUp {
		sv.forget(s)
		return
	}
	v := sv.surveys[s.id]
	if v == nil {
		v = &survey{since: time.Now(), heard: make(map[uint64]heardRemains)}
		sv.surveys[s.id] = v
	}
	if time.Since(v.since) <= sv.after || time.Since(v.sent) < min(surveyEvery, sv.after) {
		return
	}
	v.sent = time.Now()
	why, text := sv.diagnose(s, v)
	if why == "" {
		s.leaderless.Store(nil)
	} else if why != v.why {
		s.leaderless.Store(&text)
		s.logger().Error("Stream has no leader", "error", text)
	}
	v.why = why
}

func (sv *surveyor) forget(s *Stream) {
	delete(sv.surveys, s.id)
	s.leaderless.Store(nil)
}

// diagnose reports what this server has, and explains what all have reported.
func (sv *surveyor) diagnose(s *Stream, v *survey) (why, text string) {
	if silent := sv.silent(s); len(silent) > 0 {
		why = "no leader, and these servers with a replica do not answer: " + strings.Join(silent, ", ")
		return why, why + ". Start them; if their data is gone, " + quorumLossHelp
	}
	here := sv.lostBefore(s)
	if own := sv.remainsHere(s); own != nil {
		here = append(here, *own)
	}
	for _, r := range here {
		sv.hear(s, r)
		f := repairFrame{Group: uint64(s.id), Member: r.Member, Remains: &r}
		for _, m := range s.members() {
			if m.Server != sv.host.id.server {
				f.send(sv.peers, m.Server)
			}
		}
	}
	all := v.fresh()
	for _, r := range s.Assignment().Replicas {
		if sv.departed(r.Server) {
			all = append(all, replica.Remains{Member: r.ID, Lost: true})
		}
	}
	return sv.explain(s, all)
}

func (sv *surveyor) departed(server uint64) bool {
	return sv.host.Meta().Departed(server, sv.peers.isUp)
}

// lostBefore are the members that this server has lost and that have a vote still: another one is to take their seat,
// and nobody can give it that.
func (sv *surveyor) lostBefore(s *Stream) (all []replica.Remains) {
	a := s.Assignment()
	self, _ := a.On(sv.host.id.server)
	for _, r := range a.Replicas {
		if r.Server != sv.host.id.server || r.ID == self.ID || !slices.Contains(a.Lost, r.ID) {
			continue
		}
		if sv.host.records.Get(engineName(s.id, r.ID)).State == repair.Lost {
			all = append(all, replica.Remains{Member: r.ID, Lost: true})
		}
	}
	return all
}

// remainsHere is what the replica here has, nil if that cannot be told.
func (sv *surveyor) remainsHere(s *Stream) *replica.Remains {
	st, _ := sv.host.log.State(s.id)
	switch h := s.health.get(); {
	case !h.Established():
		return nil // A report has to hold after a crash.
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
	told := make(chan *replica.Remains, 1)
	s.shard.Call(func() {
		remains, err := r.Remains()
		if err != nil {
			told <- nil
			return
		}
		told <- &remains
	})
	return <-told
}

// hear takes the report of a member.
func (sv *surveyor) hear(s *Stream, r replica.Remains) {
	if v := sv.surveys[s.id]; v != nil {
		v.heard[r.Member] = heardRemains{r, time.Now()}
	}
}

func (v *survey) fresh() (all []replica.Remains) {
	for _, h := range v.heard { // order: sorted below
		if time.Since(h.at) < remainsFor {
			all = append(all, h.Remains)
		}
	}
	slices.SortFunc(all, func(a, b replica.Remains) int { return cmp.Compare(a.Member, b.Member) })
	return all
}

// silent names the unreachable servers with a replica. A removed or replaced server is left out, because it cannot be started.
func (sv *surveyor) silent(s *Stream) (all []string) {
	for _, r := range s.Assignment().Replicas {
		if !sv.peers.isUp(r.Server) && !sv.departed(r.Server) {
			all = append(all, fmt.Sprintf("%q", sv.peers.PeerName(r.Server)))
		}
	}
	return all
}

// explain says why the stream has no leader, and in text also what its members have and what an operator can do.
func (sv *surveyor) explain(s *Stream, all []replica.Remains) (why, text string) {
	var voters []uint64
	for _, r := range s.Assignment().Replicas {
		voters = append(voters, r.ID)
	}
	why, best := replica.Diagnose(voters, all)
	if why == "" {
		return "", ""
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
		have = append(have, fmt.Sprintf("%d on %q: %s", r.Member, sv.peers.PeerName(s.server(r.Member)), what))
	}
	advice := "restore it from a backup"
	if best != 0 {
		advice = fmt.Sprintf(`get its data from server %q with "cleat cluster recover", or %s`, sv.peers.PeerName(s.server(best)), advice)
	}
	return why + advice, fmt.Sprintf("no leader: %s (replicas: %s). If this persists, %s: %s", why, strings.Join(have, "; "), advice, quorumLossHelp)
}
