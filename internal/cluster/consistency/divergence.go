package consistency

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
)

// When replicas differ and no majority agrees, the correct state is unknown. The group stops on all servers, and a record
// on each keeps it stopped across restarts. An operator must choose a replica, with "cleat cluster resolve".
//
// For a stream, the record is a .tie file. The command removes it on the chosen replica, and renames it to .blind on
// the others. That makes the others log-only (see package repair): their state is discarded, but their acknowledgements
// and votes still count. An in-memory stream has no record, because a restart clears its state.
//
//	.tie on all -> no file on the chosen replica, .blind on the others -> the others receive its snapshot
//
// Meta group members cannot be log-only, so the command renames the chosen member's file to .trusted and removes the
// other members' files. The chosen member takes leadership and starts digest comparisons. Differing members rejoin
// under new ids one at a time, so a majority is always available to admit them. The .trusted file is removed when all
// members match.
//
//	.tie on all -> .trusted on the chosen member, no file on the others -> differing members are replaced

// differSection is the heading of the runbook in docs/recovery.md.
const differSection = "Replicas that differ"

// Disagreement says how a stopped replica differs from the other replicas of its group.
type Disagreement string

// The kinds of disagreement.
const (
	ContentsDiffer Disagreement = "contents_differ" // the logs agree, but no majority has the same contents
	SplitBrain     Disagreement = "split_brain"     // the logs have forked, and no majority agrees
	Outvoted       Disagreement = "outvoted"        // the log has forked from that of a majority, which continues
)

// DisagreementOf classifies a health record by its text, because no release stores the kind separately. An unknown text
// counts as SplitBrain, the kind that trusts the replica's log least.
func DisagreementOf(text string) Disagreement {
	switch {
	case strings.Contains(text, strconv.Quote(differSection)):
		return ContentsDiffer
	case strings.Contains(text, " without the replica on server "), strings.Contains(text, " goes on without the one on "):
		return Outvoted
	}
	return SplitBrain
}

const trustedEvery = time.Second // interval between steps while converging on the trusted replica

// trusts reports whether g is the meta group and an operator has chosen this server's replica of it as the correct one.
func (c *Checker) trusts(g *Member) bool { return g.isMeta() && c.trusted.Load() }

// clearTrust ends the recovery of a diverged meta group once all replicas match. It removes the record that marks this
// server's replica as the one chosen by an operator.
func (c *Checker) clearTrust(g *Member) {
	if !c.trusts(g) {
		return
	}
	c.trusted.Store(false)
	if err := c.opts.EndTrust(); err != nil {
		g.logger().Error("Failed to remove the .trusted file that marks the replica chosen by the operator", "error", err)
	}
	g.logger().Info("All replicas now match the replica chosen by the operator")
}

// claim requests leadership for the replica that an operator chose as correct after a split brain. It returns the
// interval between digest comparisons, which is shortened until all replicas match.
func (g *Member) claim(r *replica.Replica) (every time.Duration) {
	if !r.Status().Leading && time.Since(g.digests.claimed) >= trustedEvery {
		g.digests.claimed = time.Now()
		g.Call(r.Claim)
	}
	return trustedEvery
}

// firstDiffering returns the next member to replace: the first one whose digest differs from the operator's chosen
// replica. It returns nil until all members have reported. Members are replaced one at a time, because a member cannot
// vote during its replacement.
func firstDiffering(sums map[uint64]string, chosen uint64, members int) []uint64 {
	right, ok := sums[chosen]
	if !ok || len(sums) < members {
		return nil
	}
	if all := differing(sums, right); len(all) > 0 {
		return all[:1]
	}
	return nil
}

// stopAll stops every replica of a group in which no majority agrees.
func (c *Checker) stopAll(g *Member, index uint64, sums map[uint64]string, histories map[uint64]*history) {
	var who []string
	members := slices.Sorted(maps.Keys(sums))
	for _, id := range members {
		who = append(who, fmt.Sprintf("%q has %.12s", c.servers.PeerName(g.server(id)), sums[id]))
	}
	why := fmt.Sprintf("the replicas of %s differ at log entry %d, and no majority agrees: %s. All replicas are stopped until an operator chooses one with \"cleat cluster resolve\": see %q in docs/recovery.md",
		g.Name(), index, strings.Join(who, ", "), differSection)
	forked := false
	for _, id := range members {
		if p := forkOf(id, histories); p.index != 0 {
			why, forked = g.undecidableText(id, &p), true
		}
	}
	g.logger().Error("Replicas differ and no majority agrees; stopping all of them", "error", why)
	self := uint64(0)
	for _, id := range members {
		if g.server(id) == c.servers.ServerID() {
			self = id // The leader stops last, after it has notified the others.
			continue
		}
		c.send(g.server(id), &checkReport{Group: uint64(g.id), Member: id, Index: index, Sum: sums[id], Why: why, Forked: forked})
	}
	if self != 0 {
		c.send(c.servers.ServerID(), &checkReport{Group: uint64(g.id), Member: self, Index: index, Sum: sums[self], Why: why, Forked: forked})
	}
}
