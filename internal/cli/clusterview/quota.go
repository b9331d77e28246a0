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

// diskAdvice is windowAdvice for the windows on a server's disk.
func (v *View) diskAdvice(s *Server) string {
	return v.windowAdvice(s, monitor.HealthWarning{Storage: api.FileStorage.String()})
}

// windowAdvice names the largest retention windows that count toward a warning's quota, as a suffix for its text.
func (v *View) windowAdvice(s *Server, w monitor.HealthWarning) string {
	var groups []*Group
	for _, g := range v.Groups {
		counts := g.accountID == w.Account || w.Account == "" && g.on(s.Name)
		if counts && g.windowBytes > 0 && (w.Storage == "" || w.Storage == g.storage.String()) {
			groups = append(groups, g)
		}
	}
	if len(groups) == 0 {
		return ""
	}
	slices.SortStableFunc(groups, func(a, b *Group) int { return cmp.Compare(b.windowBytes, a.windowBytes) })
	var largest []string
	for _, g := range groups[:min(len(groups), windowsShown)] {
		largest = append(largest, fmt.Sprintf("%s (%s)", g.name(), cli.Bytes(g.windowBytes)))
	}
	return fmt.Sprintf("; largest retention windows: %s; a user of its account can halve the first with `cleat kv edit %s --retain-bytes %d`",
		strings.Join(largest, ", "), cli.Words(BucketOf(groups[0].Stream)), groups[0].windowBytes/2)
}
