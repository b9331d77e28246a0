package clusterview

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/monitor"
)

// Severities of a problem. They are also the exit codes of `cleat cluster check`.
const (
	OK       = 0
	Warning  = 1 // available, but another failure may cause an outage
	Critical = 2 // part of the cluster is unavailable
)

// LevelNames holds the name of each severity.
var LevelNames = []string{"ok", "warning", "critical"}

// Problem is one finding of a cluster check.
type Problem struct {
	Level    string `json:"level"`
	Text     string `json:"text"`
	Kind     string `json:"kind,omitempty"`
	Severity int    `json:"-"` // Level as a number
}

// KindQuota marks a problem with a storage quota. It is no reason to delay a restart.
const KindQuota = "quota"

// KindSpace marks a disk that is nearly full, or the undo values that a full one has cost. It does not delay a restart either.
const KindSpace = "space"

// KindSweep marks a delayed sweep of purged values. It does not delay a restart, after which the sweep continues.
const KindSweep = "sweep"

const fullDiskRemedy = "free some space, or shrink the retention windows, which keep deleted values, and then delete keys " +
	"(in a bucket with history, also run `cleat kv compact`)"

// Expectations are the operator's thresholds for a check.
type Expectations struct {
	Servers int    `json:"servers"` // expected number of online servers; 0 accepts any
	Lag     uint64 `json:"lag"`     // tolerated replica lag, in log entries
}

// LagMax is the default replica lag, in log entries, above which a check warns.
const LagMax = 1000

// Problems returns everything that is wrong with the cluster.
func (v *View) Problems(want Expectations) []Problem {
	var all []Problem
	add := func(level int, format string, args ...any) {
		all = append(all, Problem{Level: LevelNames[level], Text: fmt.Sprintf(format, args...), Severity: level})
	}
	if s := v.isolatedFormerMember(); s != nil {
		add(Critical, "server %s at %s was removed or replaced and cannot see the cluster; run this command against a member", s.Name, s.Address)
		return all
	}
	if text := v.lostDisks(); text != "" {
		add(Critical, "%s", text)
		return all
	}
	if m := v.Meta; m != nil && m.Leader == "" {
		add(Critical, "the cluster has no meta leader: buckets and streams cannot be created or changed%s", m.quorumAdvice())
	}
	offline := v.offlineReplicas()
	for _, name := range slices.Sorted(maps.Keys(offline)) {
		if v.Server(name) == nil {
			add(Warning, "server %s is no longer a member but is still assigned %s", name, cli.Plural(offline[name], "replica"))
		}
	}
	online, named := 0, make(map[string]int)
	for _, s := range v.Servers {
		if s.Removed { // It fails its health check by design, and does not count as online.
			add(Warning, "%s", s.removalAdvice())
			continue
		}
		named[s.Name]++
		if named[s.Name] == 2 {
			add(Warning, "several servers are named %s, and only one can be a member: check /healthz on each before you stop one, because buckets may need both", s.Name)
		}
		switch {
		case !s.Online && v.brokenLink(s.Name) != "":
			add(Warning, "%s", v.brokenLink(s.Name))
			continue
		case !s.Online && offline[s.Name] > 0:
			add(Warning, "server %s is unreachable (%s offline)%s", s.Name, cli.Plural(offline[s.Name], "replica"), v.connectionError(s.Name))
			continue
		case !s.Online:
			add(Warning, "server %s is unreachable%s", s.Name, v.connectionError(s.Name))
			continue
		case s.Unhealthy != "":
			add(Critical, "server %s is not healthy: %s", v.Label(s), s.Unhealthy)
		}
		switch { // A full disk may be why the server is unhealthy.
		case s.DiskFull:
			add(Warning, "the disk of server %s is full: %s%s%s", s.Name, fullDiskRemedy, v.diskAdvice(s), v.overflowAdvice(s))
		case s.unfitValue > 0:
			add(Warning, "the disk of server %s is nearly full, and a value of the allowed size (%s) no longer fits: %s%s",
				s.Name, cli.Bytes(uint64(s.unfitValue)), fullDiskRemedy, v.diskAdvice(s))
			all[len(all)-1].Kind = KindSpace
		}
		for _, w := range s.Warnings {
			switch peer := v.Server(w.Peer); {
			case w.Type == monitor.HealthQuota: // See quotaProblems.
			case w.Type == monitor.HealthSweep:
				add(Warning, "server %s: %s", s.Name, w.Warning)
				all[len(all)-1].Kind = KindSweep
			case w.Type == monitor.HealthRebuild:
				add(Warning, "server %s: %s%s", s.Name, w.Warning, v.rebuildAdvice(s, w))
			case w.Peer == "" || peer == nil || peer.Online: // An offline peer is reported as a problem of its own.
				add(Warning, "server %s: %s", s.Name, w.Warning)
			}
		}
		for _, setting := range s.SplitStore {
			add(Warning, "server %s: %s", s.Name, config.SplitStoreWarning(setting))
		}
		online++
	}
	all = append(all, v.quotaProblems()...)
	if want.Servers > 0 && online != want.Servers {
		add(Warning, "%s online, expected %d", cli.Plural(online, "server"), want.Servers)
	}
	if text := v.differingUsers(); text != "" {
		add(Warning, "%s", text)
	}
	var blocked []*Group
	for _, g := range v.Groups {
		v.checkGroup(g, want, add)
		if g.undoLost {
			add(Warning, "%s has given up the undo values of removed keys within the last hour, because a disk was full; see `cleat kv log %s`",
				g.name(), cli.Words(BucketOf(g.Stream)))
			all[len(all)-1].Kind = KindSpace
		}
		if v.blockedByFullDisks(g) {
			blocked = append(blocked, g)
		}
	}
	if len(blocked) > 0 {
		what := blocked[0].name().String()
		if len(blocked) > 1 {
			what += fmt.Sprintf(" and %d more", len(blocked)-1)
		}
		add(Critical, "%s cannot accept puts, because no quorum of replicas has free disk space", what)
	}
	for _, account := range slices.Sorted(maps.Keys(v.Unconfigured)) {
		for _, stream := range v.Unconfigured[account] {
			add(Warning, "%s is stored but unreachable because account %s is not configured or has JetStream disabled; configure the account again to use or delete it",
				kv.Label(stream), account)
		}
	}
	return all
}

// brokenLink describes a broken link to a server that is known to be running, or returns "".
func (v *View) brokenLink(name string) string {
	for _, s := range v.Servers {
		for _, w := range s.Warnings {
			if w.Peer == name && w.Via != "" {
				return fmt.Sprintf("the link between servers %s and %s is broken, although %s reaches both: %s", s.Name, name, w.Via, w.Warning)
			}
		}
	}
	return ""
}

// connectionError returns the last error of another server's attempts to connect to a server, as a suffix for a problem.
func (v *View) connectionError(name string) string {
	for _, s := range v.Servers {
		for _, w := range s.Warnings {
			if w.Peer == name {
				return fmt.Sprintf("; %s has %s", s.Name, w.Warning)
			}
		}
	}
	return ""
}

// offlineReplicas counts the offline replicas on each server, so that a failed server is reported as one problem
// instead of one per replica.
func (v *View) offlineReplicas() map[string]int {
	n := make(map[string]int)
	for _, g := range v.Groups {
		for _, m := range g.Members {
			if m.Offline && g.Lost == "" {
				n[m.Name]++
			}
		}
	}
	return n
}

// checkGroup reports the problems of one group.
func (v *View) checkGroup(g *Group, want Expectations, add func(level int, format string, args ...any)) {
	name := kv.Label(g.Stream)
	if v.System && g.Account != "$G" {
		name += " of account " + g.Account
	}
	for _, text := range g.stoppedCopies() {
		if v.System {
			text += "; that needs a user of its account"
		}
		add(Warning, "%s: %s", name, text)
	}
	switch {
	case g.Lost != "" && v.System:
		add(Critical, "%s is lost: %s; these commands need a user of its account", name, g.Lost)
		return
	case g.Lost != "":
		add(Critical, "%s is lost: %s", name, g.Lost)
		return
	case v.Name == "" && g.Unavailable:
		add(Critical, "%s is unavailable; see the server log", name)
		return
	case v.Name == "":
		return // A standalone server leads all of its streams.
	}
	online, quorum := v.online(g)
	switch {
	case online < quorum:
		add(Critical, "%s has %d of %d replicas and needs %d: it cannot accept writes", name, online, g.Replicas, quorum)
		return
	case g.Leader == "":
		add(Critical, "%s has no leader: it cannot accept writes", name)
		return
	case online < g.Replicas && online-g.catchingUp() < quorum:
		add(Critical, "%s needs a replica that is behind for its quorum: writes wait until that has caught up", name)
	}
	if have := len(g.Members) + 1; have < g.Replicas {
		add(Warning, "%s has %s instead of %d", name, cli.Plural(have, "replica"), g.Replicas)
	}
	for _, m := range g.Members {
		switch {
		case m.Apart != 0:
			add(Critical, "%s: the replica on %s diverged from the replica on %s at log entry %d (split brain); see docs/recovery.md",
				name, m.Name, g.Leader, m.Apart)
		case m.Offline: // Reported with its server, unless a replacement answers under that name.
			if s := v.Server(m.Name); s != nil && s.Online {
				add(Warning, "%s: the replica on %s is offline or has not been rebuilt yet", name, m.Name)
			}
		case m.Lag > want.Lag:
			add(Warning, "%s: the replica on %s is %d log entries behind", name, m.Name, m.Lag)
		case !m.Current:
			add(Warning, "%s: the replica on %s is not current", name, m.Name)
		}
	}
}

// catchingUp counts the online replicas that cannot acknowledge a new write yet.
func (g *Group) catchingUp() (n int) {
	for _, m := range g.Members {
		if !m.Offline && !m.Current && m.Lag > api.LagInFlight {
			n++
		}
	}
	return n
}

// WorstLevel returns the highest severity among problems.
func WorstLevel(problems []Problem) int {
	worst := OK
	for _, p := range problems {
		worst = max(worst, p.Severity)
	}
	return worst
}
