package clusterview

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// metaVotersMax is the maximum number of voters in the meta group. Any further servers are learners.
const metaVotersMax = 5

// StopReport says what would happen if a server stopped now.
type StopReport struct {
	Server string `json:"server"`
	OK     bool   `json:"ok"`
	// Blockers are the replicated groups that would not keep a caught-up quorum, and why the server could not rejoin.
	Blockers []string `json:"blockers"`
	// Offline are the streams whose only replica is on the server.
	Offline []StreamName `json:"offline"`
	// Emptied are the buckets and object stores among those that have data, and keep it only in memory.
	Emptied []StreamName `json:"emptied"`

	forGood bool
}

// AcceptMemoryLossFlag lets ok-to-stop and the rollouts empty the buckets in StopReport.Emptied.
const AcceptMemoryLossFlag = "--accept-memory-loss"

func emptiedText(n StreamName) string {
	return n.String() + " has its only replica in memory, and would be emptied"
}

// AcceptMemoryLoss stops counting the streams in Emptied against the stop.
func (r *StopReport) AcceptMemoryLoss() {
	r.Blockers = slices.DeleteFunc(r.Blockers, func(text string) bool {
		return slices.ContainsFunc(r.Emptied, func(n StreamName) bool { return text == emptiedText(n) })
	})
	r.OK = len(r.Blockers) == 0 && (!r.forGood || len(r.Offline) == len(r.Emptied))
}

// Emptied returns the buckets and object stores that a restart of the server would empty. A standalone server has none,
// because nothing can prevent that there.
func (v *View) Emptied(server string) []StreamName {
	names := []StreamName{}
	for _, g := range v.Groups {
		sole := v.Name != "" && g.Lost == "" && g.Replicas == 1 && g.on(server)
		hasMemoryData := g.storage == api.MemoryStorage && g.Bytes > 0
		if sole && hasMemoryData && kv.IsStore(g.Stream) {
			names = append(names, g.name())
		}
	}
	return names
}

// RefuseEmptying returns the error of a rollout that would empty these streams, or nil if there are none.
func RefuseEmptying(streams []StreamName) error {
	if len(streams) == 0 {
		return nil
	}
	var text strings.Builder
	text.WriteString("the restarts would empty what has its only replica in memory; add replicas first, as a user of its account, " +
		"or accept the loss with " + AcceptMemoryLossFlag)
	for _, n := range streams {
		fmt.Fprintf(&text, "\n  %s: %s", n, cli.Words(kv.ReplicasArgs(n.Stream, api.DefaultReplicas)...))
	}
	return errors.New(text.String())
}

// StreamName identifies a stream across accounts.
type StreamName struct {
	Account string  `json:"account"`
	Stream  string  `json:"stream"`
	Bucket  *string `json:"bucket"` // null unless the stream is a bucket
}

func (n StreamName) String() string {
	if n.Account == "$G" {
		return kv.Label(n.Stream)
	}
	return kv.Label(n.Stream) + " of account " + n.Account
}

func (g *Group) name() StreamName {
	n := StreamName{Account: g.Account, Stream: g.Stream}
	if bucket := BucketOf(g.Stream); bucket != "" {
		n.Bucket = &bucket
	}
	return n
}

// ProbeDisks asks every server in the view for an fsync, because an idle replica looks current even if its disk hangs.
// OKToStop does not count on the servers that fail.
func (c Client) ProbeDisks(ctx context.Context, v *View) {
	var all sync.WaitGroup
	for _, s := range v.Servers {
		if v.System && s.Online {
			all.Go(func() {
				const query = `{"js-enabled-only":true,"fsync":true}`
				replies, err := askServers[monitor.Healthz](c.asker(ctx), "$SYS.REQ.SERVER."+s.id+".HEALTHZ", query, 1)
				s.stalled = err != nil || len(replies) == 0 || replies[0].Data.Error != "" ||
					strings.Contains(s.Unhealthy, "has not completed an fsync")
			})
		}
	}
	all.Wait()
}

// AwaitFollowers gives the followers three seconds to apply what their leaders had in the view. Those that do not are no
// longer current. A leader tolerates a lag of some entries, but a slow link may need minutes for large ones.
func (c Client) AwaitFollowers(ctx context.Context, v *View) error {
	behind := v.trailing(v)
	for _, pause := range []time.Duration{100 * time.Millisecond, 900 * time.Millisecond, 2 * time.Second} {
		if len(behind) == 0 || !loop.Sleep(ctx, pause) {
			break
		}
		later, err := c.Fetch(ctx)
		if err != nil {
			return err
		}
		behind = v.trailing(later)
	}
	for _, m := range behind {
		m.Current = false
	}
	return nil
}

// trailing returns the current followers that, in a later view, still lack a revision that their leader has in v.
func (v *View) trailing(later *View) (behind []*api.PeerInfo) {
	type key struct{ account, stream string }
	applied := make(map[key]map[string]uint64, len(later.Groups))
	for _, g := range later.Groups {
		applied[key{g.accountID, g.Stream}] = g.applied
	}
	for _, g := range v.Groups {
		for _, m := range g.Members {
			if m.Current && m.Lag > 0 && applied[key{g.accountID, g.Stream}][m.Name] < g.applied[g.Leader] {
				behind = append(behind, m)
			}
		}
	}
	return behind
}

// OKToStop reports whether every replicated group keeps a caught-up quorum without the named server, and no bucket is emptied.
// forGood means that the server will not return; a stream whose only replica is on it then blocks the stop too. Streams
// that are already lost are ignored.
func (v *View) OKToStop(name string, forGood bool) (*StopReport, error) {
	if !v.System {
		return nil, notSystem()
	}
	if v.Server(name) == nil {
		if r := v.stoppedFormerMember(name, forGood); r != nil {
			return r, nil
		}
		e := &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("the cluster has no server named %s", name)}
		for _, s := range v.Servers {
			e.Hints = append(e.Hints, s.Name)
		}
		return nil, e
	}
	if v.Name != "" && v.Meta == nil {
		return nil, errors.New("no server with JetStream replied, so the state of the cluster is unknown")
	}
	r := &StopReport{Server: name, Blockers: []string{}, Offline: []StreamName{}, Emptied: v.Emptied(name), forGood: forGood}
	if m := v.Meta; m != nil {
		if why := v.quorumWithout(name, m.Leader, m.Others, min(m.Size, metaVotersMax), true); why != "" {
			r.Blockers = append(r.Blockers, "the meta group "+why)
		}
	}
	for _, w := range v.Server(name).Warnings {
		if w.Type == monitor.HealthRestart && !forGood {
			r.Blockers = append(r.Blockers, w.Warning)
		}
	}
	if forGood && v.mayHideStreams(name) {
		r.Blockers = append(r.Blockers, name+" did not report its streams, so it may hold the only replica of one")
	}
	for _, g := range v.Groups {
		switch {
		case g.Lost != "":
		case v.Name == "", g.Replicas == 1 && g.on(name):
			r.Offline = append(r.Offline, g.name())
		case g.Replicas > 1:
			if why := v.quorumWithout(name, g.Leader, g.Members, g.Replicas, false); why != "" {
				r.Blockers = append(r.Blockers, g.name().String()+" "+why)
			}
		}
	}
	for _, n := range r.Emptied {
		r.Blockers = append(r.Blockers, emptiedText(n))
	}
	r.OK = len(r.Blockers) == 0 && (!forGood || len(r.Offline) == 0)
	return r, nil
}

// mayHideStreams reports whether a server may have one-replica streams that the view lacks. Only the server itself
// reports those, until its peers consider it offline.
func (v *View) mayHideStreams(name string) bool {
	online := func(p *api.PeerInfo) bool { return p.Name == name && !p.Offline }
	return v.Server(name).streamsUnknown && v.Meta != nil && (v.Meta.Leader == name || slices.ContainsFunc(v.Meta.Others, online))
}

// on reports whether a server has a replica of the group.
func (g *Group) on(server string) bool {
	return g.Leader == server || slices.ContainsFunc(g.Members, func(m *api.PeerInfo) bool { return m.Name == server })
}

// quorumWithout explains why a Raft group would have no caught-up quorum without server, or returns "" if it would have
// one. voters is the group's configured number of voters. Any members beyond that number are permanent learners if
// learners is set. Otherwise they indicate a membership change in progress.
//
// A membership change needs a quorum of both the old and the new voters. Servers do not report which members belong to
// which set, so quorumWithout assumes the worst case.
func (v *View) quorumWithout(server, leader string, others []*api.PeerInfo, voters int, learners bool) string {
	if leader == "" {
		return "has no leader"
	}
	// A replaced server and its replacement have the same name. Count the two as one member that is not caught up.
	current := map[string]bool{leader: true}
	for _, m := range others {
		was, seen := current[m.Name]
		s := v.Server(m.Name)
		current[m.Name] = (was || !seen) && m.Current && !m.Offline && m.Apart == 0 && s != nil && s.Online
	}
	counts, member := current[server]
	if !member {
		return ""
	}
	var usable, causes []string
	full := 0
	for _, name := range slices.Sorted(maps.Keys(current)) {
		switch s := v.Server(name); {
		case name == server:
		case s != nil && s.stalled:
			causes = append(causes, "; server "+name+" did not confirm an fsync")
		case !current[name]:
			causes = append(causes, "; server "+name+" is behind or did not reply")
		case v.diskFull(name):
			full++
		default:
			usable = append(usable, name)
		}
	}
	left := v.connected(usable)
	if left < len(usable) {
		causes = append(causes, "; a link between "+strings.Join(usable, ", ")+" is broken")
	}
	seats := len(current)
	need := seats/2 + 1
	switch {
	case learners:
		need = voters/2 + 1
	case counts && seats > voters:
		need = max(need, seats-(voters-1)/2) // All missing members may be among the same voters.
	}
	if left >= need {
		return ""
	}
	space := ""
	if full > 0 {
		space = " with free disk space"
	}
	return fmt.Sprintf("would have %s%s and needs %d%s", cli.Plural(left, "caught-up replica"), space, need, strings.Join(causes, ""))
}

// connected returns how many of the servers the best connected one among them reaches, including itself.
func (v *View) connected(servers []string) (most int) {
	misses := func(from, to string) bool {
		s := v.Server(from)
		return s != nil && slices.ContainsFunc(s.Warnings, func(w monitor.HealthWarning) bool { return w.Peer == to })
	}
	for _, a := range servers {
		reached := slices.DeleteFunc(slices.Clone(servers), func(b string) bool { return misses(a, b) || misses(b, a) })
		most = max(most, len(reached))
	}
	return most
}
