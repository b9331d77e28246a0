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

// Servers exchange log positions (see position.go) for the groups they share. Only changed positions are sent, so idle
// groups cost almost nothing. A member that finds that the logs differ decides for itself what to do:
//
//	no majority can agree with it      -> it stops and keeps its data for an operator, because it may hold
//	                                      the only copy of acknowledged writes
//	no majority is possible            -> all members stop; see divergence.go
//	the logs match again later         -> a digest comparison decides; see forks.go
//	otherwise                          -> undecided; the health check reports it
const (
	positionEvery     = 5 * time.Second
	positionsPerFrame = 500 // maximum positions per frame

	// Limits on the log entries that one checksum covers.
	summedEntries   = 64
	summedBytes     = 256 << 10
	summedDiskBytes = 16 << 10 // of entries that are not cached, because every active group is checked in every round

	// The groups that are being written share a budget of entries per round. With many groups, the entries have left the
	// log's cache by the time a peer compares them, and lie far apart on disk. One entry identifies its proposer.
	summedEntriesAll = 1024
)

// positions holds the log position reports that a member has sent and received. Only the Checker.Run goroutine uses the
// fields outside mu.
type positions struct {
	own    *Position         // the latest local position
	since  time.Time         // when it last changed
	equal  map[uint64]uint64 // by member, the last index at which its log matched
	logged string            // the last problem logged

	mu struct {
		sync.Mutex
		peers      map[uint64]*Position // by member
		own        *Position            // for goroutines other than Run's
		updated    bool                 // a report has arrived since the last round
		unresolved error                // the divergence that is still undecided, if any
		forks      map[uint64]uint64    // by member, the index at which a leader found its history to differ from this one
	}
}

// exchange refreshes the log position of this server's replica in each group, and sends it to the group's other members.
func (c *Checker) exchange(now time.Time, groups []*Member) {
	every := c.opts.Every
	if every < 0 || now.Sub(c.exchanged) < min(every, positionEvery) {
		return
	}
	last := c.exchanged
	c.exchanged = now
	if now.Sub(c.resent) >= every {
		last, c.resent = time.Time{}, now // Resend everything: a report may have been lost, or ignored for an unknown group.
	}
	c.summed, c.moved = summedPerGroup(c.moved), 0
	frames := make(map[uint64][]*Position)
	for _, g := range groups {
		if !g.updatePosition(now) {
			continue
		}
		for _, m := range g.Members() {
			if m.Server != c.servers.ServerID() && c.servers.Peer(m.Server).Wants(g.positions.since, last) {
				frames[m.Server] = append(frames[m.Server], g.positions.own)
			}
		}
	}
	for server, all := range frames { // order: independent sends
		for some := range slices.Chunk(all, positionsPerFrame) {
			b, err := json.Marshal(some)
			if err != nil {
				panic(fmt.Sprintf("consistency: encode log positions: %v", err)) // Our own type, always encodable.
			}
			c.servers.SendPositions(server, b)
		}
	}
}

// summedPerGroup returns how many entries a checksum covers while the given number of groups are being written.
func summedPerGroup(groups int) uint64 {
	return uint64(min(max(summedEntriesAll/max(groups, 1), 1), summedEntries))
}

// updatePosition refreshes the local member's position and checks it for divergence. It returns false if there is no
// position to report.
func (g *Member) updatePosition(now time.Time) bool {
	epoch, r := g.Epoch(), g.Replica()
	if r == nil || len(g.Members()) < 2 {
		return false
	}
	st := r.Status()
	// Report no position if this member's disk was restored from an old snapshot. Such a member does not vote in Raft,
	// so it must not help to outvote another member when logs are compared.
	if st.Stopped != nil || st.LogOnly || st.Applied == 0 || r.DiskRestored() {
		return false
	}
	s := &g.positions
	s.mu.Lock()
	maps.DeleteFunc(s.mu.peers, func(id uint64, _ *Position) bool { return g.server(id) == 0 })
	peers, updated := maps.Clone(s.mu.peers), s.mu.updated
	s.mu.updated = false
	s.mu.Unlock()
	own, old := &Position{
		Group: uint64(g.id), Member: r.ID(), Epoch: epoch, Learner: slices.Contains(st.Conf.GetLearners(), r.ID()),
		Term: st.Term, Leader: st.Leader, Index: st.Applied,
	}, s.own
	if old != nil && !updated && s.logged == "" && old.isAt(own) {
		return true // The common case: nothing has changed.
	}
	own.Differs = make(map[uint64]uint64)
	if old != nil && old.Member == own.Member && old.Epoch == own.Epoch {
		maps.Copy(own.Differs, old.Differs)
	} else {
		s.equal = make(map[uint64]uint64)
	}
	if old != nil && old.Index != own.Index {
		g.checker.moved++
	}
	own.At, own.First, own.Sum = g.lastEntries(own.Index)
	for _, other := range peers { // order: each is compared alone
		g.compareLog(own, other)
	}
	if g.Epoch() != epoch || g.Replica() != r {
		return false // The log may have been replaced meanwhile.
	}
	if old == nil || !old.equal(own) {
		s.own, s.since = own, now
	}
	s.mu.Lock()
	s.mu.own = own
	s.mu.Unlock()
	g.handleDivergence(r, own, peers)
	return true
}

// isAt reports whether two log position reports have the same member, epoch, role, term, leader and index.
func (s *Position) isAt(o *Position) bool {
	return s.Member == o.Member && s.Epoch == o.Epoch && s.Learner == o.Learner && s.Term == o.Term && s.Leader == o.Leader && s.Index == o.Index
}

// equal reports whether two reports are identical.
func (s *Position) equal(o *Position) bool {
	return s.isAt(o) && s.At == o.At && s.First == o.First && s.Sum == o.Sum && maps.Equal(s.Differs, o.Differs)
}

// lastEntries checksums the latest log entries up to and including the applied index. sum is 0 if they were compacted.
func (g *Member) lastEntries(index uint64) (term, first, sum uint64) {
	term, err := g.checker.log.Term(g.id, index)
	if err != nil {
		return 0, 0, 0
	}
	st, _ := g.checker.log.State(g.id)
	first = g.checker.log.Suffix(g.id, max(st.First, index-min(index, g.checker.summed-1)), index, summedBytes, summedDiskBytes)
	return term, first, g.sum(first, index)
}

// sum checksums the log entries from first to last. It returns 0 if any is missing.
func (g *Member) sum(first, last uint64) uint64 {
	if first == 0 || first > last || last-first >= summedEntries {
		return 0
	}
	entries, err := g.checker.log.Entries(nil, g.id, first, last+1, 2*summedBytes)
	if err != nil || len(entries) == 0 || entries[0].Index != first || entries[len(entries)-1].Index != last {
		return 0
	}
	var sum uint32
	var head [9]byte
	for i := range entries {
		e := &entries[i]
		binary.LittleEndian.PutUint64(head[:], e.Term)
		head[8] = e.Type
		sum = crc32.Update(crc32.Update(sum, durable.Castagnoli, head[:]), durable.Castagnoli, e.Data)
	}
	return 1<<32 | uint64(sum)
}

// compareLog compares another member's report with the local log.
func (g *Member) compareLog(own, other *Position) {
	if other.Epoch != own.Epoch || other.Member == own.Member || other.Index > own.Index ||
		max(g.positions.equal[other.Member], own.Differs[other.Member]) >= other.Index {
		return
	}
	switch same, known := g.Has(other); {
	case known && same:
		g.positions.equal[other.Member] = other.Index
	case known:
		own.Differs[other.Member] = cmp.Or(own.Differs[other.Member], other.Index)
	}
}

// Has reports whether the local log contains the entries that another member has applied. The local member must have
// applied at least as many. known is false if compaction has removed the entries that the comparison needs.
func (g *Member) Has(other *Position) (same, known bool) {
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

// ReceivePositions handles another server's position reports.
func (c *Checker) ReceivePositions(from uint64, payload []byte) error {
	var all []Position
	if err := json.Unmarshal(payload, &all); err != nil {
		return fmt.Errorf("malformed log position report: %w", err)
	}
	for i := range all {
		other := &all[i]
		g := c.Member(wal.GroupID(other.Group))
		if g == nil || g.server(other.Member) != from {
			continue
		}
		s := &g.positions.mu
		s.Lock()
		if s.peers == nil {
			s.peers = make(map[uint64]*Position)
		}
		if old := s.peers[other.Member]; old == nil || !old.equal(other) {
			s.peers[other.Member], s.updated = other, true
		}
		s.Unlock()
	}
	return nil
}

// handleDivergence checks whether the local member's log has diverged from the others'. It stops the member if a
// majority disagrees with it or no majority is possible, and reports any other divergence.
func (g *Member) handleDivergence(r *replica.Replica, own *Position, peers map[uint64]*Position) {
	members := g.assignedMembers()
	all := map[uint64]*Position{own.Member: own}
	for id, other := range peers { // order: builds a map
		if slices.Contains(members, id) && other.Epoch == own.Epoch {
			all[id] = other
		}
	}
	p := findDivergence(own.Member, members, all)
	if len(p.from) == 0 {
		g.setDivergence(nil, "")
		return
	}
	what := g.describe(own.Member, &p)
	switch {
	case !g.settled():
		g.setDivergence(nil, what+". A membership change is in progress; the check repeats when it completes")
	case p.outvoted && g.isMeta():
		g.stopDiverged(r, fmt.Errorf("%w: %s", replica.ErrLost, what))
	// A member that disagrees with the majority stops, unless it has found that its leader lacks a committed entry. In
	// that case the leader stops instead, and without the leader the disagreeing members may no longer be a majority.
	case p.outvoted && !r.RefutesLeader():
		g.stopDiverged(r, errors.New(g.outvotedText(own.Member, &p)))
	case p.undecidable:
		g.stopDiverged(r, errors.New(g.undecidableText(own.Member, &p)))
	case p.index != 0 && g.reconverged(own, &p, all):
		line := what + ". Their logs match again at later entries, so their states will be compared and any replica that differs from the majority will be stopped"
		if line != g.positions.logged {
			g.digests.next = time.Now()
		}
		g.setDivergence(nil, line)
	case p.right:
		g.setDivergence(nil, what+". A majority agrees with this server and continues to serve")
	default:
		err := fmt.Errorf("%s. The correct history can be determined once all replicas have reported their log positions: start the servers that are down", what)
		g.setDivergence(err, err.Error())
	}
}

// reconverged reports whether each diverged member's log matches the local log again at an index after the fork. That
// happens when the members have since followed the same leader, and that leader did not notice the fork.
func (g *Member) reconverged(own *Position, p *divergence, all map[uint64]*Position) bool {
	return !slices.ContainsFunc(p.from, func(id uint64) bool { return g.positions.equal[id] <= differAt(own, all[id]) })
}

// splitBrainSection is the heading of the runbook in docs/recovery.md.
const splitBrainSection = "Recover from split brain"

// assignedMembers lists the members that count toward a majority when logs are compared. It takes them from the meta
// group, because the local Raft configuration may itself have diverged.
func (g *Member) assignedMembers() (ids []uint64) {
	for _, m := range g.Seats() {
		ids = append(ids, m.ID)
	}
	return ids
}

func (g *Member) outvotedText(member uint64, p *divergence) string {
	return fmt.Sprintf("%s. The majority continues without the replica on server %q, which is stopped. Its data is kept because it may hold the only copy of acknowledged writes. See %q in docs/recovery.md",
		g.describe(member, p), g.serverName(member), splitBrainSection)
}

func (g *Member) undecidableText(member uint64, p *divergence) string {
	return fmt.Sprintf("%s, and no majority agrees. All replicas are stopped until an operator chooses one with \"cleat cluster resolve\": see %q in docs/recovery.md",
		g.describe(member, p), splitBrainSection)
}

// describe explains a divergence to an operator.
func (g *Member) describe(member uint64, p *divergence) string {
	var others []string
	for _, id := range p.from {
		others = append(others, fmt.Sprintf("%q", g.serverName(id)))
	}
	slices.Sort(others)
	if p.index == 0 {
		return fmt.Sprintf("%s has multiple leaders (split brain) in term %d: server %q and %s", g.Name(), p.term, g.serverName(member), strings.Join(others, " and "))
	}
	return fmt.Sprintf("the replicas of %s have diverged (split brain): the history on server %q differs at log entry %d from the history on %s",
		g.Name(), g.serverName(member), p.index, strings.Join(others, " and on "))
}

// setDivergence sets the error that the health check reports, and logs line unless it repeats the previous one.
func (g *Member) setDivergence(err error, line string) {
	s := &g.positions
	s.mu.Lock()
	s.mu.unresolved = err
	s.mu.Unlock()
	if s.logged != line && line != "" {
		g.logger().Error("Replica divergence detected", "error", line)
	}
	s.logged = line
}

// PeerPositions returns the latest position of each other member.
func (g *Member) PeerPositions() map[uint64]*Position {
	g.positions.mu.Lock()
	defer g.positions.mu.Unlock()
	return maps.Clone(g.positions.mu.peers)
}

// Unresolved returns an error if the local replica's log differs from another member's and it is not yet known which of
// them a majority supports. Otherwise it returns nil.
func (c *Checker) Unresolved(id wal.GroupID) error {
	g := c.Member(id)
	if g == nil {
		return nil
	}
	g.positions.mu.Lock()
	defer g.positions.mu.Unlock()
	return g.positions.mu.unresolved
}

// DivergedAt returns a log index at which another member's history differs from the local one, or 0.
func (c *Checker) DivergedAt(id wal.GroupID, member uint64) uint64 {
	g := c.Member(id)
	if g == nil {
		return 0
	}
	g.positions.mu.Lock()
	defer g.positions.mu.Unlock()
	if own := g.positions.mu.own; own != nil && own.Differs[member] != 0 {
		return own.Differs[member]
	}
	return g.positions.mu.forks[member]
}

// stopDiverged stops the local member and keeps it stopped across restarts.
func (g *Member) stopDiverged(r *replica.Replica, why error) {
	g.setDivergence(nil, why.Error())
	if !errors.Is(why, replica.ErrLost) {
		why = Undecided{why}
		g.Diverged(r.ID(), why) // Also for in-memory streams, whose log survives a restart.
	}
	g.Call(func() { r.Fail(why) })
}
