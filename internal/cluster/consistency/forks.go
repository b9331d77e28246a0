package consistency

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/wal"
)

// Digests differ when a replica's state is corrupt, but also when the replicas' logs have forked (split brain). A
// forked replica must not be discarded, because it may hold the only copy of acknowledged writes. The log positions
// that members exchange (exchange.go) cannot rule out a fork, because they cover only the latest entries and may arrive
// after the digests. A leader that sees different digests therefore first requests checksums of every member's log. If
// a member's log has forked, the member is stopped but its data is kept.

// historyEntries bounds the log entries in a history.
const historyEntries = 1 << 16

// history summarizes the log entries that led to a member's reported state.
type history struct {
	First   uint64            `json:"first"`             // log index of Sums[0]
	Sums    []uint64          `json:"sums"`              // one checksum per retained log entry
	Differs map[uint64]uint64 `json:"differs,omitempty"` // as in Position; survives log compaction
}

// sendHistory resends the local replica's last digest report, with checksums of its recent log entries. The leader uses
// them to distinguish a corrupt state from a forked log. It runs on Run's goroutine.
func (c *Checker) sendHistory(g *Member) {
	g.digests.mu.Lock()
	mine := g.digests.mine
	g.digests.mu.Unlock()
	if r := g.Replica(); r == nil || r.ID() != mine.Member {
		return
	}
	mine.History = readHistory(c.log, g.id, mine.Index)
	if own := g.positions.own; own != nil && own.Member == mine.Member && own.Epoch == g.Epoch() {
		mine.History.Differs = own.Differs
	}
	c.send(g.Leader(), &mine)
}

// readHistory returns a checksum for each recent log entry up to index last. The replica must already have applied
// that index. If an entry is unreadable, the result covers only the entries after it.
func readHistory(log *wal.Log, id wal.GroupID, last uint64) *history {
	st, _ := log.State(id)
	h := &history{First: max(st.First, last-min(last, historyEntries-1))}
	for next := h.First; next <= last; next = h.First + uint64(len(h.Sums)) {
		entries, err := log.Entries(nil, id, next, last+1, summedBytes)
		if err != nil || len(entries) == 0 {
			h.First, h.Sums = next+1, nil
			continue
		}
		for _, e := range entries {
			h.Sums = append(h.Sums, e.Hash^e.Term<<8^uint64(e.Type))
		}
	}
	return h
}

// histories returns the log histories of the members that reported digests at index, and whether all have arrived. It
// requests each missing history once.
func (c *Checker) histories(g *Member, index uint64, sums map[uint64]string) (all map[uint64]*history, complete bool) {
	all, complete = make(map[uint64]*history), true
	var ask []uint64
	g.digests.mu.Lock()
	for id := range sums { // order: each is handled alone
		switch m := g.digests.reports[id]; {
		case m.Index != index, m.WantHistory: // A later comparison has started, or the request is pending.
			complete = false
		case m.History != nil:
			all[id] = m.History
		case m.HasHistory:
			m.WantHistory, complete = true, false
			g.digests.reports[id] = m
			ask = append(ask, id)
		}
	}
	g.digests.mu.Unlock()
	for _, id := range ask {
		c.send(g.server(id), &checkReport{Group: uint64(g.id), WantHistory: true})
	}
	return all, complete
}

// forkOf finds the members whose history differs from member's.
func forkOf(member uint64, all map[uint64]*history) (p divergence) {
	own := cmp.Or(all[member], &history{})
	for _, id := range slices.Sorted(maps.Keys(all)) {
		p.add(id, cmp.Or(own.differsAt(all[id]), own.Differs[id], all[id].Differs[member]))
	}
	return p
}

// differsAt returns the first index that both histories cover and at which they differ, or 0.
func (h *history) differsAt(o *history) uint64 {
	end := min(h.First+uint64(len(h.Sums)), o.First+uint64(len(o.Sums)))
	for i := max(h.First, o.First); i < end; i++ {
		if h.Sums[i-h.First] != o.Sums[i-o.First] {
			return i
		}
	}
	return 0
}

// noteFork records the index at which another member's log differs from the local one, as reported by the leader. This
// server needs the index if it later becomes the leader; see DivergedAt.
func (g *Member) noteFork(member, index uint64) {
	s := &g.positions.mu
	s.Lock()
	defer s.Unlock()
	if s.forks == nil {
		s.forks = make(map[uint64]uint64)
	}
	s.forks[member] = index
}

// knownFork returns the members whose logs are known to differ from the local member's, according to the log position
// reports received so far.
func (g *Member) knownFork(member uint64) (p divergence) {
	epoch, s := g.Epoch(), &g.positions.mu
	s.Lock()
	defer s.Unlock()
	if s.own == nil || s.own.Member != member || s.own.Epoch != epoch {
		return p
	}
	for _, id := range slices.Sorted(maps.Keys(s.peers)) {
		if other := s.peers[id]; other.Epoch == epoch {
			p.add(id, differAt(s.own, other))
		}
	}
	return p
}

// amendVerdict adjusts the leader's order to stop a replica (v) when the replica's digest differs because of a forked
// log rather than corruption. A stream replica is then stopped with its data kept, instead of being replaced. For a
// meta group member only the explanation changes, because it is always replaced and its files are always kept.
func (g *Member) amendVerdict(v *checkReport, p *divergence) {
	if g.isMeta() {
		v.Why = g.describe(v.Member, p)
		return
	}
	v.Why, v.Lost, v.Forked = g.outvotedText(v.Member, p), false, true
}
