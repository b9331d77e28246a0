package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

const (
	strandedAfter = 5 * time.Second // without a leader: time for several elections
	answerTTL     = 2 * time.Second // how long a member's answer is valid
)

// strandedWatch resets an in-memory stream to empty if its Raft group can never regain a quorum. The meta group knows
// which members are lost, but only the members know which of them are voters. Each member without a leader therefore
// polls the others, and meta.Stream.Outlook evaluates the answers. strandedWatch runs on the reconciler's goroutine.
type strandedWatch struct {
	peers      *peers.Peers
	registry   *registry
	queueLocal func(*repairFrame) // queues the local replica's answer for record
	polls      map[wal.GroupID]*poll
}

// poll holds the members' reports of their Raft membership and log position. It is valid for one epoch, that is, one
// version of the stream's replica assignment.
type poll struct {
	epoch   uint64
	began   time.Time
	answers map[uint64]pollAnswer // by Raft id
	latest  uint64                // the highest index among the answers
	since   time.Time             // when the group first looked stranded at that index
}

type pollAnswer struct {
	view *replica.View
	at   time.Time
}

func newStrandedWatch(p *peers.Peers, reg *registry, queueLocal func(*repairFrame)) *strandedWatch {
	return &strandedWatch{peers: p, registry: reg, queueLocal: queueLocal, polls: make(map[wal.GroupID]*poll)}
}

// check takes the next step for an in-memory stream.
func (w *strandedWatch) check(s *Stream, now time.Time) {
	a, st := s.Assignment(), s.status()
	self, member := a.On(w.registry.host.ServerID())
	if !member || len(a.Members()) == 1 && !st.LogOnly || st.Leader != 0 && !st.CutOff {
		w.forget(s)
		return
	}
	p := w.polls[s.id]
	if p == nil || p.epoch != a.Epoch {
		p = &poll{epoch: a.Epoch, began: now, since: now, answers: make(map[uint64]pollAnswer)}
		w.polls[s.id] = p
	}
	question := &repairFrame{Group: a.Group, Member: self.ID}
	census, asked := w.census(a, p, now)
	latest, outlook := census.Latest(), a.Outlook(census)
	if outlook == meta.Viable || latest.Index != p.latest {
		p.since, p.latest = now, latest.Index
	}
	if outlook == meta.Dead || now.Sub(p.since) >= strandedAfter {
		w.reset(s, a)
	}
	question.Poll = &pollFrame{Epoch: a.Epoch, View: latest}
	var unreachable []string
	for _, r := range asked {
		if r == self {
			s.group.answerPoll(question, w.queueLocal)
		} else {
			question.send(w.peers, r.Server)
		}
		if outlook == meta.Viable && !w.peers.IsUp(r.Server) && now.Sub(p.began) >= strandedAfter {
			unreachable = append(unreachable, fmt.Sprintf("%q", w.peers.PeerName(r.Server)))
		}
	}
	w.explain(s, unreachable)
}

// census collects the members' recent answers to the poll. It also returns the remaining members: those that are
// neither lost nor on a removed server that has disconnected.
func (w *strandedWatch) census(a *meta.Stream, p *poll, now time.Time) (c *meta.Census, left []meta.Replica) {
	c = &meta.Census{Views: make(map[uint64]replica.View)}
	for _, r := range a.Members() {
		switch answer := p.answers[r.ID]; {
		case slices.Contains(a.Lost, r.ID):
			continue
		case w.registry.host.Meta().Departed(r.Server, w.peers.IsUp):
			c.Departed = append(c.Departed, r.ID)
			continue
		case answer.view != nil && now.Sub(answer.at) <= answerTTL:
			c.Views[r.ID] = *answer.view
		}
		left = append(left, r)
	}
	return c, left
}

// reset asks the meta group to recreate an in-memory stream without its data. The meta group refuses if the stream's
// replica assignment is no longer a.
func (w *strandedWatch) reset(s *Stream, a *meta.Stream) {
	command := meta.Encode(meta.KindRefound, &meta.Refound{Account: a.Account, Name: a.Config.Name, Group: a.Group, Epoch: a.Epoch})
	w.registry.ProposeMeta(command, meta.Outcome(func(err error) {
		if err == nil {
			s.logger().Warn("In-memory stream has permanently lost its quorum and was reset to empty")
		}
	}))
}

// explain reports to the operator which servers the stream is waiting for.
func (w *strandedWatch) explain(s *Stream, unreachable []string) {
	if len(unreachable) == 0 {
		s.leaderless.Store(nil)
		return
	}
	advice := `Start them, or remove them with "cleat cluster remove"; if that leaves no quorum, the stream is reset to empty`
	if !w.peers.ReachesMajority() {
		advice = minorityHelp
	}
	text := "no leader, and these servers, which may still hold the stream in memory, do not answer: " + strings.Join(unreachable, ", ") + ". " + advice
	if err := s.obstacle(); err != nil {
		text = err.Error()
	}
	if was := s.leaderless.Swap(&text); was == nil || *was != text {
		s.logLeaderless(text)
	}
}

// answerPoll replies with the local replica's Raft membership and log position, if they are available. Any goroutine
// may call it; reply must not block.
func (g *group) answerPoll(question *repairFrame, reply func(*repairFrame)) {
	r := g.rep.Load()
	if r == nil {
		return
	}
	g.shard.Call(func() {
		if v, ok := g.shard.ExchangeView(r, question.Member, question.Poll.View); ok {
			reply(&repairFrame{Group: question.Group, Member: r.ID(), Answer: true, Poll: &pollFrame{Epoch: question.Poll.Epoch, View: v}})
		}
	})
}

// record handles a frame from a member.
func (w *strandedWatch) record(s *Stream, f *repairFrame) {
	switch p := w.polls[s.id]; {
	case p == nil || !f.Answer:
	case f.Leads:
		w.forget(s)
	case f.Poll != nil && f.Poll.Epoch == p.epoch:
		p.answers[f.Member] = pollAnswer{&f.Poll.View, time.Now()}
	}
}

func (w *strandedWatch) forget(s *Stream) {
	delete(w.polls, s.id)
	s.leaderless.Store(nil)
}
