package clusterview

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

// sampleView is three servers, one bucket of three replicas and one of one.
func sampleView() *View {
	return &View{
		Name: "C", System: true, Meta: &Meta{Leader: "n1", Size: 3, Quorum: 2},
		Servers: []*Server{{Name: "n1", Online: true}, {Name: "n2", Online: true}, {Name: "n3", Online: true}},
		Groups: []*Group{
			{Account: "$G", Stream: "KV_b", Leader: "n1", Replicas: 3, Members: []*api.PeerInfo{{Name: "n2", Current: true}, {Name: "n3", Current: true}}},
			{Account: "A", Stream: "one", Leader: "n3", Replicas: 1},
		},
	}
}

// Each problem is reported once, and is critical only if part of the cluster is unavailable.
func TestProblems(t *testing.T) {
	lose := func(v *View, names ...string) {
		for _, name := range names {
			v.Server(name).Online = false
			for _, g := range v.Groups {
				for _, m := range g.Members {
					if m.Name == name {
						m.Offline, m.Current = true, false
					}
				}
			}
		}
	}
	for name, c := range map[string]struct {
		change func(*View)
		want   Expectations
		level  int
		texts  []string
	}{
		"well":            {func(*View) {}, Expectations{Servers: 3}, OK, nil},
		"too few":         {func(*View) {}, Expectations{Servers: 5}, Warning, []string{"3 servers online, expected 5"}},
		"no meta leader":  {func(v *View) { v.Meta.Leader = "" }, Expectations{}, Critical, []string{"no meta leader"}},
		"one lost":        {func(v *View) { lose(v, "n2") }, Expectations{}, Warning, []string{"server n2 is unreachable (1 replica offline)"}},
		"one name twice":  {func(v *View) { v.Servers = append(v.Servers, v.Servers[1]) }, Expectations{}, Warning, []string{"several servers are named n2"}},
		"a majority lost": {func(v *View) { lose(v, "n2", "n3") }, Expectations{}, Critical, []string{"server n2", "server n3", "bucket b has 1 of 3 replicas and needs 2"}},
		"no leader":       {func(v *View) { v.Groups[0].Leader = "" }, Expectations{}, Critical, []string{"bucket b has no leader"}},
		"unhealthy":       {func(v *View) { v.Servers[1].Unhealthy = "disk" }, Expectations{}, Critical, []string{"server n2 is not healthy: disk"}},
		"behind":          {func(v *View) { v.Groups[0].Members[0].Lag = 12 }, Expectations{Lag: 10}, Warning, []string{"the replica on n2 is 12 log entries behind"}},
		"a little behind": {func(v *View) { v.Groups[0].Members[0].Lag = 10 }, Expectations{Lag: 10}, OK, nil},
		"not current":     {func(v *View) { v.Groups[0].Members[1].Current = false }, Expectations{}, Warning, []string{"the replica on n3 is not current"}},
		"apart": {func(v *View) { v.Groups[0].Members[1].Apart = 25 }, Expectations{}, Critical,
			[]string{`the replica on n3 diverged from the replica on n1 at log entry 25`}},
		"recovered":         {func(v *View) { v.Groups[0].Members, v.Groups[0].leaderID = nil, "a" }, Expectations{}, Warning, []string{"bucket b has 1 replica instead of 3"}},
		"a replica missing": {func(v *View) { v.Groups[0].Members = v.Groups[0].Members[:1] }, Expectations{}, Warning, []string{"bucket b has 2 replicas instead of 3"}},
		"removed": {func(v *View) { lose(v, "n2"); v.Servers = slices.Delete(v.Servers, 1, 2) }, Expectations{}, Warning,
			[]string{"server n2 is no longer a member but is still assigned 1 replica"}},
		"one lost and one behind": {func(v *View) {
			lose(v, "n2")
			v.Groups[0].Members[1].Current, v.Groups[0].Members[1].Lag = false, 300
		}, Expectations{Lag: 1000}, Critical, []string{"server n2", "writes wait", "the replica on n3 is not current"}},
		"nobody serves it": {func(v *View) {
			v.Groups[1].Leader, v.Groups[1].Members = "", []*api.PeerInfo{{Name: "n9", Offline: true}}
		}, Expectations{}, Critical, []string{"server n9 is no longer a member", "stream one of account A has 0 of 1 replicas"}},
	} {
		v := sampleView()
		c.change(v)
		got := v.Problems(c.want)
		if WorstLevel(got) != c.level || len(got) != len(c.texts) {
			t.Errorf("%s: %d: %v", name, WorstLevel(got), got)
			continue
		}
		for i, text := range c.texts {
			if !strings.Contains(got[i].Text, text) {
				t.Errorf("%s: %q instead of %q", name, got[i].Text, text)
			}
		}
	}
}

// A server is not removed while it has the only copy of some data.
func TestLosses(t *testing.T) {
	for _, c := range []struct {
		server string
		change func(*View)
		want   []string
	}{
		{"n2", func(*View) {}, nil},
		{"n3", func(*View) {}, []string{"stream one of account A has its only replica there"}},
		{"n2", func(v *View) {
			v.Servers[2].Online, v.Groups[0].Members[1].Offline = false, true
		}, []string{"1 server would remain online, but the quorum is 2", "bucket b would have 1 of 3 replicas online, but the quorum is 2"}},
		{"n3", func(v *View) { // An offline server may be removed, unless it has the only copy.
			v.Servers[2].Online, v.Groups[0].Members[1].Offline = false, true
		}, []string{"stream one of account A has its only replica there"}},
		{"n2", func(v *View) { v.Meta.Leader = "" }, []string{"no meta leader"}},
	} {
		v := sampleView()
		c.change(v)
		got := v.losses(c.server)
		if len(got) != len(c.want) {
			t.Errorf("%s: %q instead of %q", c.server, got, c.want)
			continue
		}
		for i := range got {
			if !strings.Contains(got[i], c.want[i]) {
				t.Errorf("%s: %q instead of %q", c.server, got, c.want)
			}
		}
	}
}

// Leaders end up as even as the replicas allow, no group moves twice, and none to a replica that is behind.
func TestPlanBalance(t *testing.T) {
	servers := []string{"n1", "n2", "n3", "n4", "n5"}
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		var groups []*Group
		leads := map[string]int{}
		for i := range 1 + rng.IntN(40) {
			order := rng.Perm(len(servers))
			if rng.IntN(2) == 0 {
				order[slices.Index(order, 0)], order[0] = order[0], 0 // Many begin on n1.
			}
			g := &Group{Stream: fmt.Sprint("s", i), Replicas: 3, Leader: servers[order[0]]}
			for _, o := range order[1:3] {
				g.Members = append(g.Members, &api.PeerInfo{Name: servers[o], Current: rng.IntN(10) > 0})
			}
			leads[g.Leader]++
			groups = append(groups, g)
		}
		moved := map[string]bool{}
		for _, m := range planBalance(groups) {
			i := slices.IndexFunc(m.group.Members, func(p *api.PeerInfo) bool { return p.Name == m.to })
			if i < 0 || !m.group.Members[i].Current || moved[m.group.Stream] || leads[m.group.Leader]-leads[m.to] < 2 {
				t.Fatalf("seed %d: %s from %s to %s, %v", seed, m.group.Stream, m.group.Leader, m.to, leads)
			}
			moved[m.group.Stream] = true
			leads[m.group.Leader]--
			leads[m.to]++
		}
		for _, g := range groups {
			for _, m := range g.Members {
				if d := leads[g.Leader] - leads[m.Name]; !moved[g.Stream] && m.Current && d > 1 {
					t.Fatalf("seed %d: %s could still move from %s to %s: %v", seed, g.Stream, g.Leader, m.Name, leads)
				}
			}
		}
	}
}

func TestRemovalNamesTheServerThatWasSeen(t *testing.T) {
	v := &View{Meta: &Meta{Leader: "n0", leaderID: "A", Others: []*api.PeerInfo{{Name: "n1", Peer: "B"}, {Name: "n2", Peer: "C"}}}}
	for name, id := range map[string]string{"n0": "A", "n1": "B"} {
		if req := v.removal(name); req.Peer != name || req.PeerID != id {
			t.Errorf("%s: %+v", name, req)
		}
	}
}
