package clusterview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/monitor"
)

const windowsShown = 3

// quotaProblems returns the servers' quota warnings. Every server reports an account's quota, so that is taken from one.
func (v *View) quotaProblems() (all []Problem) {
	reporter := make(map[string]*Server)
	for _, s := range v.Servers {
		for _, w := range s.Warnings {
			if w.Type != monitor.HealthQuota || s.Removed {
				continue
			}
			text := w.Warning + v.windowAdvice(s, w)
			reporter[w.Account] = cmp.Or(reporter[w.Account], s)
			if w.Account == "" {
				text = "server " + s.Name + ": " + text
			} else if reporter[w.Account] != s {
				continue
			}
			all = append(all, Problem{Level: LevelNames[Warning], Text: text, Kind: KindQuota, Severity: Warning})
		}
	}
	return all
}

// diskAdvice is windowAdvice for the windows on a server's disk, unless they are too small to be worth their loss.
func (v *View) diskAdvice(s *Server) string {
	const worthwhileBytes = 1 << 20
	return v.windowAdvice(s, monitor.HealthWarning{Storage: api.FileStorage.String(), Bytes: worthwhileBytes})
}

// overflowAdvice is for a full server that the others can rebuild. It has kept storing what they accepted, and may have no
// space left to apply the removals.
func (v *View) overflowAdvice(s *Server) string {
	if r, err := v.OKToStop(s.Name, true); err != nil || !r.OK || v.Meta == nil {
		return ""
	}
	return fmt.Sprintf("; if only this server stays full after that, and `cleat cluster ok-to-stop %s --for-good` agrees, "+
		"restart it with an empty data directory", cli.Words(s.Name))
}

// rebuildAdvice returns the remedies for a rebuild that lacks space which the server cannot judge itself, as a suffix for
// its warning. The one that loses nothing comes first.
func (v *View) rebuildAdvice(s *Server, w monitor.HealthWarning) (advice string) {
	if w.OutdatedBytes > 0 {
		frees := fmt.Sprintf("; replacing the server frees the %s of its outdated replicas", cli.Bytes(uint64(w.OutdatedBytes)))
		switch r, err := v.OKToStop(s.Name, true); {
		case err != nil: // The view lacks the other accounts' buckets.
			advice = frees + ", but first repeat this check with the system account, which sees whether that would lose data"
		case r.OK:
			advice = fmt.Sprintf("%s: if `cleat cluster ok-to-stop %s --for-good` agrees, restart it with an empty data directory", frees, cli.Words(s.Name))
		}
	}
	w.Storage = api.FileStorage.String()
	return advice + v.windowAdvice(s, w)
}

// windowAdvice names the largest retention windows that count toward a warning's quota, as a suffix for its text. It
// returns "" if all of them together are smaller than the bytes that the warning lacks.
func (v *View) windowAdvice(s *Server, w monitor.HealthWarning) string {
	var groups []*Group
	var total uint64
	for _, g := range v.Groups {
		counts := g.accountID == w.Account || w.Account == "" && g.on(s.Name)
		if counts && g.windowBytes > 0 && (w.Storage == "" || w.Storage == g.storage.String()) {
			groups, total = append(groups, g), total+g.windowBytes
		}
	}
	missing := uint64(max(w.Bytes, 0))
	if total <= missing {
		return ""
	}
	slices.SortStableFunc(groups, func(a, b *Group) int { return cmp.Compare(b.windowBytes, a.windowBytes) })
	var largest []string
	for _, g := range groups[:min(len(groups), windowsShown)] {
		largest = append(largest, fmt.Sprintf("%s (%s)", g.name(), cli.Bytes(g.windowBytes)))
	}
	first := groups[0].windowBytes
	action, bound := "halve the first", first/2
	switch {
	case missing >= first:
		action = "shrink several of them, and start"
	case missing > first-bound:
		action, bound = "shrink the first", first-missing
	}
	return fmt.Sprintf("; largest retention windows: %s; a user of its account can %s with `cleat kv edit %s --retain-bytes %d --force`, "+
		"which discards its oldest past revisions",
		strings.Join(largest, ", "), action, cli.Words(BucketOf(groups[0].Stream)), bound)
}
