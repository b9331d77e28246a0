package consistency

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/wal"
)

// Digests differ when a state is damaged, and also after a fork: then the replica may hold acknowledged writes that no other has.
// Standings cover only the last log entries, and may come later than the digests. So a leader that finds different digests
// first asks all members for their histories, and gives a member that has another one the verdict that standings would give.

// historyEntries bounds the log entries in a history.
const historyEntries = 1 << 16

// history is what a member knows of how it came to the state that it has reported.
type history struct {
	First   uint64            `json:"first"`             // log index of Sums[0]
	Sums    []uint64          `json:"sums"`              // of each log entry that it still has
	Differs map[uint64]uint64 `json:"differs,omitempty"` // as in Standing; it outlasts the entries
}

// tellHistory repeats the local member's last report, with its history. It runs on Run's goroutine.
func (c *Checker) tellHistory(g *Member) {
	g.checking.mu.Lock()
	mine := g.checking.mine
	g.checking.mu.Unlock()
	if r := g.Replica(); r == nil || r.ID() != mine.Member {
		return
	}
	mine.History = readHistory(c.log, g.id, mine.Index)
	if own := g.standings.own; own != nil && own.Member == mine.Member && own.Epoch == g.Epoch() {
		mine.History.Differs = own.Differs
	}
	c.tell(g.Leader(), &mine)
}

// readHistory sums the log entries up to last, which must be applied. It begins behind those that cannot be read any more.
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

// histories gives those of the members whose digests at a log entry are judged. If some are missing, it asks for them once.
func (c *Checker) histories(g *Member, index uint64, sums map[uint64]string) (all map[uint64]*history, complete bool) {
	all, complete = make(map[uint64]*history), true
	var ask []uint64
	g.checking.mu.Lock()
	for id := range sums { // order: each is handled alone
		switch m := g.checking.reports[id]; {
		case m.Index != index, m.WantHistory: // A later comparison has begun, or it was asked.
			complete = false
		case m.History != nil:
			all[id] = m.History
		case m.HasHistory:
			m.WantHistory, complete = true, false
			g.checking.reports[id] = m
			ask = append(ask, id)
		}
	}
	g.checking.mu.Unlock()
	for _, id := range ask {
		c.tell(g.server(id), &checkReport{Group: uint64(g.id), WantHistory: true})
	}
	return all, complete
}

// forkOf finds the members that have another history than one.
func forkOf(member uint64, all map[uint64]*history) (p parting) {
	own := cmp.Or(all[member], &history{})
	for _, id := range slices.Sorted(maps.Keys(all)) {
		p.add(id, cmp.Or(own.differsAt(all[id]), own.Differs[id], all[id].Differs[member]))
	}
	return p
}

// differsAt is the first log entry that both have and that is not the same, or 0.
func (h *history) differsAt(o *history) uint64 {
	end := min(h.First+uint64(len(h.Sums)), o.First+uint64(len(o.Sums)))
	for i := max(h.First, o.First); i < end; i++ {
		if h.Sums[i-h.First] != o.Sums[i-o.First] {
			return i
		}
	}
	return 0
}

// noteFork keeps a leader's finding for ApartFrom, so that the next leader reports it too.
func (g *Member) noteFork(member, index uint64) {
	s := &g.standings.mu
	s.Lock()
	defer s.Unlock()
	if s.apart == nil {
		s.apart = make(map[uint64]uint64)
	}
	s.apart[member] = index
}

// knownFork is what standings have shown so far of the local member.
func (g *Member) knownFork(member uint64) (p parting) {
	epoch, s := g.Epoch(), &g.standings.mu
	s.Lock()
	defer s.Unlock()
	if s.own == nil || s.own.Member != member || s.own.Epoch != epoch {
		return p
	}
	for _, id := range slices.Sorted(maps.Keys(s.heard)) {
		if other := s.heard[id]; other.Epoch == epoch {
			p.add(id, differAt(s.own, other))
		}
	}
	return p
}

// amendVerdict turns the verdict that a member is lost into that for one with another history. A member of the meta group takes a
// new seat in both cases, and its state is kept.
func (g *Member) amendVerdict(v *checkReport, p *parting) {
	if g.isMeta() {
		v.Why = g.describe(v.Member, p)
		return
	}
	v.Why, v.Lost, v.Apart = g.outvotedText(v.Member, p), false, true
}
