package consistency

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
)

// Where replicas differ and no majority of them agrees, nobody here can tell which is right. The group stops on
// all servers, and stays so when they are started again: each has a record that says why. Somebody has to choose a
// replica.
//
// Of a stream the record of the chosen one is removed, and those of the others are made records of log-only replicas (see
// package repair): it is what they hold that is at fault, and not what they have acknowledged and voted for. A stream in
// memory has no record, for nothing of it is there after a restart.
//
//	differ, no majority -> .tie everywhere -> nothing at one, .blind at the others -> they get its state
//
// Members of the meta group can not be log-only. There the record of the chosen one is renamed, and those of the others
// are removed. The chosen one takes the lead, has all compared, and one after another that differs from it takes a
// new seat, so that there is a majority to give it one at all times. When all are equal the choice has served.
//
//	differ, no majority -> .tie everywhere -> .trusted at one, nothing at the others -> one by one replaced -> equal

const trustedEvery = time.Second // between two steps towards what was chosen

// trusts reports whether somebody has chosen the replica of this server to be right.
func (c *Checker) trusts(g *Member) bool { return g.isMeta() && c.trusted.Load() }

// served is for when all hold the same: nothing has to be chosen any more.
func (c *Checker) served(g *Member) {
	if !c.trusts(g) {
		return
	}
	c.trusted.Store(false)
	if err := c.opts.EndTrust(); err != nil {
		c.opts.Logger.Error(fmt.Sprintf("%s: remove the record that its replica here was chosen: %v", g.Name(), err))
	}
	c.opts.Logger.Info(fmt.Sprintf("all replicas of %s hold what the one chosen holds", g.Name()))
}

// claim makes the chosen replica lead, and returns the interval between checks meanwhile.
func (g *Member) claim(r *replica.Replica) (every time.Duration) {
	if !r.Status().Leading && time.Since(g.checking.claimed) >= trustedEvery {
		g.checking.claimed = time.Now()
		g.Call(r.Claim)
	}
	return trustedEvery
}

// unlike is the first member that holds something else than the chosen one, when all have been heard: one at a
// time, since those that are being replaced do not vote.
func unlike(sums map[uint64]string, chosen uint64, members int) []uint64 {
	right, ok := sums[chosen]
	if !ok || len(sums) < members {
		return nil
	}
	if all := others(sums, right); len(all) > 0 {
		return all[:1]
	}
	return nil
}

// stopAll stops a group of which nobody can tell what it holds.
func (c *Checker) stopAll(g *Member, index uint64, sums map[uint64]string, histories map[uint64]*history) {
	var who []string
	var members []uint64
	for id := range sums { // order: sorted below
		members = append(members, id)
	}
	slices.Sort(members)
	for _, id := range members {
		who = append(who, fmt.Sprintf("%q has %.12s", c.servers.PeerName(g.server(id)), sums[id]))
	}
	why := fmt.Sprintf("the replicas of %s differ at log entry %d, and no majority of them agrees: %s. It is stopped on all servers, since nobody can tell which is right: see \"Replicas that differ\" in docs/recovery.md",
		g.Name(), index, strings.Join(who, ", "))
	apart := false
	for _, id := range members {
		if p := forkOf(id, histories); p.index != 0 {
			why, apart = g.undecidableText(id, &p), true
		}
	}
	c.opts.Logger.Error(why)
	self := uint64(0)
	for _, id := range members {
		if g.server(id) == c.servers.ServerID() {
			self = id // Last: who leads tells the others first.
			continue
		}
		c.tell(g.server(id), &checkReport{Group: uint64(g.id), Member: id, Index: index, Sum: sums[id], Why: why, Apart: apart})
	}
	if self != 0 {
		c.tell(c.servers.ServerID(), &checkReport{Group: uint64(g.id), Member: self, Index: index, Sum: sums[self], Why: why, Apart: apart})
	}
}
