package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// handOverFor is how long a change of leader may take before it is called failed.
const handOverFor = 2 * time.Second

// StepDown hands the stream's lead to another member: the preferred server, or with "" a near one that is
// up to date. It must be called where the leader is. done is called when another leads; a stream
// of one replica stays where it is.
func (s *Stream) StepDown(preferred string, done func(error)) { transferLead(s.group, preferred, done) }

// leaderTransfer is one handing over of a group's lead, from the choice of a successor until that one leads.
type leaderTransfer struct {
	*group
	from      *replica.Replica
	preferred string // name of a server, "" for any
}

// transferLead starts one, see Stream.StepDown.
func transferLead(g *group, preferred string, done func(error)) {
	r := g.rep.Load()
	if r == nil || !r.Status().Leading || g.c.Ctx.Err() != nil {
		done(ErrUnavailable)
		return
	}
	st := r.Status()
	if len(st.Conf.GetVoters()) == 1 && preferred == "" {
		done(nil)
		return
	}
	t := &leaderTransfer{group: g, from: r, preferred: preferred}
	g.c.Go(func() { done(t.run()) })
}

func (t *leaderTransfer) run() error {
	to, err := t.awaitSuccessor()
	if err != nil {
		return err
	}
	t.shard.Call(func() { t.from.Transfer(to) })
	return t.awaitLeader()
}

// A leader that was elected a moment ago has not heard of the others yet; it waits for them this long.
const successorFor = 500 * time.Millisecond

var errNoSuccessor = api.ErrNoPeers.With("no replacement peer connected")

func (t *leaderTransfer) awaitSuccessor() (uint64, error) {
	for end := time.Now().Add(successorFor); ; {
		st := t.from.Status()
		to, err := t.successor(&st)
		switch {
		case !st.Leading:
			return 0, ErrUnavailable
		case err != errNoSuccessor || time.Now().After(end):
			return to, err
		}
		if !loop.Sleep(t.c.Ctx, 5*time.Millisecond) {
			return 0, ErrUnavailable
		}
	}
}

// successor finds the member that is to lead next.
func (t *leaderTransfer) successor(st *replica.Status) (uint64, error) {
	var candidates []replica.Member
	known := false
	for _, m := range t.members() {
		name := t.c.PeerName(m.Server)
		if t.preferred != "" && name != t.preferred {
			continue
		}
		known = true
		if m.ID == t.from.ID() {
			if t.preferred != "" {
				return 0, api.ErrNoPeers.With(fmt.Sprintf("preferred server %q is already leader", t.preferred))
			}
			continue
		}
		i := slices.IndexFunc(st.Members, func(p replica.Member) bool { return p.ID == m.ID })
		if i < 0 || !slices.Contains(st.Conf.GetVoters(), m.ID) || !st.Members[i].Active || st.Members[i].Snap || t.stateless.has(m.ID) {
			continue
		}
		if t.preferred == "" && !t.c.view().KeepsUp(m.Server) {
			continue
		}
		candidates = append(candidates, st.Members[i])
	}
	switch {
	case !known && t.preferred != "":
		return 0, api.ErrNoPeers.With(fmt.Sprintf("preferred server %q not known", t.preferred))
	case len(candidates) == 0:
		return 0, errNoSuccessor
	}
	slices.SortStableFunc(candidates, func(a, b replica.Member) int { return cmp.Compare(b.Match, a.Match) })
	var current []uint64
	for i, m := range candidates {
		if i == 0 || st.CanTakeOver(m.ID) {
			current = append(current, m.ID)
		}
	}
	return t.nearest(current)[0], nil
}

// awaitLeader waits until another member leads.
func (t *leaderTransfer) awaitLeader() error {
	for end := time.Now().Add(handOverFor); time.Now().Before(end); {
		if st := t.from.Status(); st.Leader != 0 && st.Leader != t.from.ID() {
			return nil
		}
		if !loop.Sleep(t.c.Ctx, 5*time.Millisecond) {
			return ErrUnknown
		}
	}
	return ErrUnavailable
}

// HandOverTimeout is how long HandOver should be given: enough for a second successor, if the first does not take over.
const HandOverTimeout = handOverFor + time.Second

// handOverPause lies between two tries: a leader that was just elected does not know yet who could follow it.
const handOverPause = 50 * time.Millisecond

// HandOver gives away the lead of every group that this server leads and another could, so that
// nobody waits for an election when it goes. It returns when others lead, or cannot, or ctx is done.
func (c *Cluster) HandOver(ctx context.Context) {
	type outcome struct {
		g   *group
		err error
	}
	handed := make(map[*group]bool) // Once each: servers that stop together would pass the lead back and forth.
	for pause := time.Duration(0); c.Ctx.Err() == nil; pause = handOverPause {
		groups := slices.DeleteFunc(c.groups(), func(g *group) bool { return handed[g] || !canHandOver(g) })
		if len(groups) == 0 {
			return
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		outcomes := make(chan outcome, len(groups))
		for _, g := range groups {
			transferLead(g, "", func(err error) { outcomes <- outcome{g, err} })
		}
		for range groups {
			select {
			case o := <-outcomes:
				handed[o.g] = o.err == nil
			case <-ctx.Done():
				return
			}
		}
	}
}

// canHandOver reports whether the local replica was elected, though it may not serve yet, and another voter can be reached.
func canHandOver(g *group) bool {
	st := g.status()
	return st.Stopped == nil && g.server(st.Leader) == g.c.ServerID() &&
		slices.ContainsFunc(st.Conf.GetVoters(), func(id uint64) bool { return g.c.Reachable(g.server(id)) })
}

// StepDownMeta is Stream.StepDown for the meta group.
func (c *Cluster) StepDownMeta(preferred string, done func(error)) {
	if c.Meta() == nil {
		done(ErrUnavailable)
		return
	}
	transferLead(c.metaGroup, preferred, done)
}
