package consistency

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
)

// How standings go around, see standing.go. A server tells each other one those that have changed, of all groups that both
// have a replica of, so groups that nobody uses cost next to nothing. Each judges for itself what to do:
//
//	no majority can be with this member  -> it stops, and keeps what it has until somebody has looked at it:
//	                                        what it has acknowledged meanwhile may be nowhere else
//	there can be no majority at all      -> all stop, as those that differ without a majority do, see divergence.go
//	they have the same log entries later -> what they hold is compared, and decides: see forks.go
//	else it is not known yet             -> health says so
const (
	standingEvery  = 5 * time.Second
	standingFrames = 500 // standings in a frame, at most

	// Bounds on the log entries that one sum covers.
	summedEntries = 64
	summedBytes   = 256 << 10
)

// standings is what a group's member has told and heard. Run owns what mu does not guard.
type standings struct {
	own   *Standing         // as it was found last
	since time.Time         // when that became so
	equal map[uint64]uint64 // by member, the last log entry at which its log was found equal
	said  string            // what was logged last

	mu struct {
		sync.Mutex
		heard  map[uint64]*Standing // by member
		own    *Standing            // for other goroutines than Run
		news   bool                 // some were heard since the last look
		parted error                // why it is not known yet whether this member may go on
		apart  map[uint64]uint64    // by member, where a leader found its history to differ from this one
	}
}

// exchange looks where the members on this server stand, and tells the others.
func (c *Checker) exchange(now time.Time, groups []*Member) {
	every := c.opts.Every
	if every < 0 || now.Sub(c.exchanged) < min(every, standingEvery) {
		return
	}
	last := c.exchanged
	c.exchanged = now
	if now.Sub(c.retold) >= every {
		last, c.retold = time.Time{}, now // All of it: what was told may have been lost, or not been understood yet.
	}
	frames := make(map[uint64][]*Standing)
	for _, g := range groups {
		if !g.stand(now) {
			continue
		}
		for _, m := range g.Members() {
			if m.Server != c.servers.ServerID() && c.servers.Peer(m.Server).Wants(g.standings.since, last) {
				frames[m.Server] = append(frames[m.Server], g.standings.own)
			}
		}
	}
	for server, all := range frames { // order: independent sends
		for some := range slices.Chunk(all, standingFrames) {
			b, err := json.Marshal(some)
			if err != nil {
				panic(fmt.Sprintf("consistency: encode standings: %v", err)) // Our own type, always encodable.
			}
			c.servers.SendStandings(server, b)
		}
	}
}

// stand finds out where the local member stands, and whether it has parted from others. It is false if there is none that
// could say.
func (g *Member) stand(now time.Time) bool {
	epoch, r := g.Epoch(), g.Replica()
	if r == nil || len(g.Members()) < 2 {
		return false
	}
	st := r.Status()
	if st.Stopped != nil || st.LogOnly || st.Applied == 0 {
		return false
	}
	s := &g.standings
	s.mu.Lock()
	maps.DeleteFunc(s.mu.heard, func(id uint64, _ *Standing) bool { return g.server(id) == 0 })
	heard, news := maps.Clone(s.mu.heard), s.mu.news
	s.mu.news = false
	s.mu.Unlock()
	own, old := &Standing{
		Group: uint64(g.id), Member: r.ID(), Epoch: epoch, Learner: slices.Contains(st.Conf.GetLearners(), r.ID()),
		Term: st.Term, Leader: st.Leader, Index: st.Applied,
	}, s.own
	if old != nil && !news && s.said == "" && old.isAt(own) {
		return true // As it is with most groups, most of the time.
	}
	own.Differs = make(map[uint64]uint64)
	if old != nil && old.Member == own.Member && old.Epoch == own.Epoch {
		maps.Copy(own.Differs, old.Differs)
	} else {
		s.equal = make(map[uint64]uint64)
	}
	own.At, own.First, own.Sum = g.lastEntries(own.Index)
	for _, other := range heard { // order: each is compared alone
		g.confront(own, other)
	}
	if g.Epoch() != epoch || g.Replica() != r {
		return false // The log may be another one since then.
	}
	if old == nil || !old.says(own) {
		s.own, s.since = own, now
	}
	s.mu.Lock()
	s.mu.own = own
	s.mu.Unlock()
	g.judgeParting(r, own, heard)
	return true
}

// isAt reports whether a member stands where it stood.
func (s *Standing) isAt(o *Standing) bool {
	return s.Member == o.Member && s.Epoch == o.Epoch && s.Learner == o.Learner && s.Term == o.Term && s.Leader == o.Leader && s.Index == o.Index
}

// says reports whether two standings are the same.
func (s *Standing) says(o *Standing) bool {
	return s.isAt(o) && s.At == o.At && s.First == o.First && s.Sum == o.Sum && maps.Equal(s.Differs, o.Differs)
}

// lastEntries sums up the log entries before one that was applied, itself included; sum is 0 if the log begins behind it.
func (g *Member) lastEntries(index uint64) (term, first, sum uint64) {
	term, err := g.checker.log.Term(g.id, index)
	if err != nil {
		return 0, 0, 0
	}
	st, _ := g.checker.log.State(g.id)
	first = max(st.First, index-min(index, summedEntries-1))
	for first < index {
		entries, err := g.checker.log.Entries(nil, g.id, first, index+1, summedBytes)
		if err != nil || len(entries) == 0 {
			return term, 0, 0
		}
		if entries[len(entries)-1].Index == index {
			break
		}
		first = min(index, first+uint64(len(entries))) // They are large: the later ones will do.
	}
	return term, first, g.sum(first, index)
}

// sum is over the log entries from first to last, 0 if the log does not have them all.
func (g *Member) sum(first, last uint64) uint64 {
	if first == 0 || first > last || last-first >= summedEntries {
		return 0
	}
	entries, err := g.checker.log.Entries(nil, g.id, first, last+1, 2*summedBytes)
	if err != nil || len(entries) == 0 || entries[0].Index != first || entries[len(entries)-1].Index != last {
		return 0
	}
	var sum uint32
	for i := range entries {
		e := &entries[i]
		var head [9]byte
		binary.LittleEndian.PutUint64(head[:], e.Term)
		head[8] = e.Type
		sum = crc32.Update(crc32.Update(sum, durable.Castagnoli, head[:]), durable.Castagnoli, e.Data)
	}
	return 1<<32 | uint64(sum)
}

// confront compares what another member said with the log of this one.
func (g *Member) confront(own, other *Standing) {
	if other.Epoch != own.Epoch || other.Member == own.Member || other.Index > own.Index ||
		max(g.standings.equal[other.Member], own.Differs[other.Member]) >= other.Index {
		return
	}
	switch same, known := g.Has(other); {
	case known && same:
		g.standings.equal[other.Member] = other.Index
	case known:
		own.Differs[other.Member] = cmp.Or(own.Differs[other.Member], other.Index)
	}
}

// Has reports whether the log here has the entries that another member has applied, of which this one has applied as many. It is
// not known if one of the logs begins behind them, unless the terms say it.
func (g *Member) Has(other *Standing) (same, known bool) {
	term, err := g.checker.log.Term(g.id, other.Index)
	if err != nil || other.At == 0 {
		return false, false
	}
	if term != other.At {
		return false, true
	}
	sum := g.sum(other.First, other.Index)
	return sum == other.Sum, sum != 0 && other.Sum != 0
}

// ReceiveStandings takes what another server says of its members.
func (c *Checker) ReceiveStandings(from uint64, payload []byte) error {
	var all []Standing
	if err := json.Unmarshal(payload, &all); err != nil {
		return fmt.Errorf("malformed standings: %w", err)
	}
	for i := range all {
		other := &all[i]
		g := c.Member(wal.GroupID(other.Group))
		if g == nil || g.server(other.Member) != from {
			continue
		}
		s := &g.standings.mu
		s.Lock()
		if s.heard == nil {
			s.heard = make(map[uint64]*Standing)
		}
		if old := s.heard[other.Member]; old == nil || !old.says(other) {
			s.heard[other.Member], s.news = other, true
		}
		s.Unlock()
	}
	return nil
}

// judgeParting looks whether the local member has parted from others, and does what follows.
func (g *Member) judgeParting(r *replica.Replica, own *Standing, heard map[uint64]*Standing) {
	members := g.standingMembers()
	all := map[uint64]*Standing{own.Member: own}
	for id, other := range heard { // order: a map again
		if slices.Contains(members, id) && other.Epoch == own.Epoch {
			all[id] = other
		}
	}
	p := findParting(own.Member, members, all)
	if len(p.from) == 0 {
		g.setParted(nil, "")
		return
	}
	what := g.describe(own.Member, &p)
	switch {
	case !g.settled():
		g.setParted(nil, what+". Its replicas are being changed just now: it is looked at again after that") // Who belongs to it is being decided.
	case p.outvoted && g.isMeta():
		g.stopParted(r, fmt.Errorf("%w: %s", replica.ErrLost, what))
	case p.outvoted:
		g.stopParted(r, errors.New(g.outvotedText(own.Member, &p)))
	case p.undecidable:
		g.stopParted(r, errors.New(g.undecidableText(own.Member, &p)))
	case p.index != 0 && g.metAgain(own, &p, all):
		line := what + ". Behind that they are together again: what they hold is compared, and who differs from a majority is stopped"
		if line != g.standings.said {
			g.checking.next = time.Now()
		}
		g.setParted(nil, line)
	case p.right:
		g.setParted(nil, what+". A majority agrees with this server, and goes on")
	default:
		err := fmt.Errorf("%s. Which one counts is decided when all servers that have a replica of it have told where theirs stands: start those that are down, and upgrade those of an earlier version", what)
		g.setParted(err, err.Error())
	}
}

// metAgain reports whether all from whom the local member has parted have the same log entries later: then one leader has led
// them since, and has found nothing amiss.
func (g *Member) metAgain(own *Standing, p *parting, all map[uint64]*Standing) bool {
	return !slices.ContainsFunc(p.from, func(id uint64) bool { return g.standings.equal[id] <= differAt(own, all[id]) })
}

// partedTitle is the section of docs/recovery.md about it.
const partedTitle = "Replicas that went on apart"

// standingMembers lists the members by which it is judged. Whom the local member itself takes for
// members does not count: it may be what it is wrong about.
func (g *Member) standingMembers() (ids []uint64) {
	for _, m := range g.Seats() {
		ids = append(ids, m.ID)
	}
	return ids
}

func (g *Member) outvotedText(member uint64, p *parting) string {
	return fmt.Sprintf("%s. A majority of the replicas goes on without the one on this server %q, which is stopped and keeps what it has: writes that it acknowledged may be nowhere else. See %q in docs/recovery.md",
		g.describe(member, p), g.serverName(member), partedTitle)
}

func (g *Member) undecidableText(member uint64, p *parting) string {
	return fmt.Sprintf("%s, and no majority of them agrees. It is stopped on all servers, since nobody can tell which is right: see %q in docs/recovery.md",
		g.describe(member, p), partedTitle)
}

// describe says for people from whom a member has parted.
func (g *Member) describe(member uint64, p *parting) string {
	var others []string
	for _, id := range p.from {
		others = append(others, fmt.Sprintf("%q", g.serverName(id)))
	}
	slices.Sort(others)
	if p.index == 0 {
		return fmt.Sprintf("%s has several leaders in term %d: server %q and %s", g.Name(), p.term, g.serverName(member), strings.Join(others, " and "))
	}
	return fmt.Sprintf("the replicas of %s went on apart: the one on server %q has another history at log entry %d than the one on %s",
		g.Name(), g.serverName(member), p.index, strings.Join(others, " and on "))
}

// setParted notes what health is to say, and logs a line unless it was the last one.
func (g *Member) setParted(err error, line string) {
	s := &g.standings
	s.mu.Lock()
	s.mu.parted = err
	s.mu.Unlock()
	if s.said != line && line != "" {
		g.checker.opts.Logger.Error(line)
	}
	s.said = line
}

// Heard gives the last standing that each other member has sent.
func (g *Member) Heard() map[uint64]*Standing {
	g.standings.mu.Lock()
	defer g.standings.mu.Unlock()
	return maps.Clone(g.standings.mu.heard)
}

// Doubt is why it is not known yet whether the local member of a group may go on, or nil.
func (c *Checker) Doubt(id wal.GroupID) error {
	g := c.Member(id)
	if g == nil {
		return nil
	}
	g.standings.mu.Lock()
	defer g.standings.mu.Unlock()
	return g.standings.mu.parted
}

// ApartFrom is a log entry at which another member has another history than the one here, or 0.
func (c *Checker) ApartFrom(id wal.GroupID, member uint64) uint64 {
	g := c.Member(id)
	if g == nil {
		return 0
	}
	g.standings.mu.Lock()
	defer g.standings.mu.Unlock()
	if own := g.standings.mu.own; own != nil && own.Differs[member] != 0 {
		return own.Differs[member]
	}
	return g.standings.mu.apart[member]
}

// stopParted stops the local member, durably.
func (g *Member) stopParted(r *replica.Replica, why error) {
	g.setParted(nil, why.Error())
	if !errors.Is(why, replica.ErrLost) {
		why = Undecided{why}
		g.Diverged(r.ID(), why) // Also in memory: a start has the log of it.
	}
	g.Call(func() { r.Fail(why) })
}
