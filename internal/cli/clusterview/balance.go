package clusterview

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cli"
)

// Balance spreads the leaders in v evenly over the servers and returns the transfers that it made, also after an
// error. With dryRun it only returns the plan.
func (c Client) Balance(ctx context.Context, v *View, dryRun bool) ([]Transfer, error) {
	stepDown := c.StepDown
	if v.System {
		stepDown = c.stepDownOf
	}
	transfers := []Transfer{}
	for _, m := range planBalance(v.Groups) {
		if dryRun {
			transfers = append(transfers, m.record(v.System))
			continue
		}
		done, err := stepDown(ctx, m.group, m.to)
		if err != nil {
			return transfers, fmt.Errorf("after %s: %w", cli.Plural(len(transfers), "leadership transfer"), err)
		}
		transfers = append(transfers, done)
	}
	return transfers, nil
}

// balanceMove is a leadership transfer that improves the balance.
type balanceMove struct {
	group *Group
	to    string
}

func (m balanceMove) record(ofAll bool) Transfer {
	r := Transfer{Stream: &m.group.Stream, From: m.group.Leader, To: m.to}
	if ofAll {
		r.Account = &m.group.Account
	}
	if b := BucketOf(m.group.Stream); b != "" {
		r.Bucket = &b
	}
	return r
}

// planBalance repeatedly moves a stream's leadership to a replica whose server leads at least two fewer streams than
// the current leader's. Each move lowers the sum of squared leader counts, so the loop ends. No stream moves twice.
func planBalance(groups []*Group) []balanceMove {
	leads := map[string]int{}
	for _, g := range groups {
		leads[g.Leader]++
	}
	groups = slices.DeleteFunc(slices.Clone(groups), func(g *Group) bool { return g.Leader == "" || len(g.Members) == 0 })
	slices.SortFunc(groups, func(a, b *Group) int {
		return cmp.Or(strings.Compare(a.Account, b.Account), strings.Compare(a.Stream, b.Stream))
	})
	var moves []balanceMove
	for {
		best, gain := -1, 1
		var to string
		for i, g := range groups {
			for _, m := range g.Members {
				if d := leads[g.Leader] - leads[m.Name]; m.Current && !m.Offline && d > gain {
					best, gain, to = i, d, m.Name
				}
			}
		}
		if best < 0 {
			return moves
		}
		g := groups[best]
		leads[g.Leader]--
		leads[to]++
		moves = append(moves, balanceMove{g, to})
		groups = slices.Delete(groups, best, best+1)
	}
}
