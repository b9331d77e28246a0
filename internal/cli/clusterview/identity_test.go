package clusterview

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// fakeServer holds one server's monitoring replies.
type fakeServer struct {
	name, id string
	port     int
	health   monitor.Healthz
	jsz      monitor.Jsz
}

func survey(t *testing.T, servers []*fakeServer) *View {
	t.Helper()
	v, err := SystemView(func(subject, _ string, _ int) (replies [][]byte, _ error) {
		for _, s := range servers {
			data := map[string]any{"VARZ": monitor.Varz{Host: "0.0.0.0", Port: s.port}, "HEALTHZ": s.health, "JSZ": s.jsz}
			b, err := json.Marshal(reply[any]{
				Server: server.ServerInfo{Name: s.name, ID: s.id, Cluster: "C"}, Data: data[strings.TrimPrefix(subject, "$SYS.REQ.SERVER.PING.")],
			})
			if err != nil {
				return nil, err
			}
			replies = append(replies, b)
		}
		return replies, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// replacement returns the members n1 and n2, of which metaLeader leads, and the server that n2 has replaced. If needed is
// set, the old server still leads a one-replica stream that moves to n2. Otherwise n2 has the stream.
func replacement(metaLeader int, needed bool) []*fakeServer {
	all := []*fakeServer{{name: "n1", id: "first", port: 1}, {name: "n2", id: "new", port: 2}, {name: "n2", id: "old", port: 3}}
	peer := func(s *fakeServer) *api.PeerInfo { return &api.PeerInfo{Name: s.name, Peer: s.id, Current: true} }
	for _, s := range all {
		s.jsz.Membership = &monitor.Membership{Peer: s.id}
		s.jsz.Meta = &monitor.MetaCluster{Leader: all[metaLeader].name, Peer: all[metaLeader].id, Size: 2}
		for _, member := range all[:2] {
			if member != s {
				s.jsz.Meta.Replicas = append(s.jsz.Meta.Replicas, peer(member))
			}
		}
	}
	all[metaLeader].jsz.Membership.Former = []monitor.FormerMember{{Peer: "old", Route: "10.0.0.9:6222", Needed: needed}}
	all[2].health = monitor.Healthz{Status: "error", Errors: []monitor.HealthProblem{{Error: "was removed"}}}
	hold := func(s *fakeServer, leading bool, others ...*api.PeerInfo) {
		s.jsz.Accounts = []*monitor.AccountDetail{{Name: "A", Streams: []monitor.StreamDetail{
			{Name: "s", Leading: leading, Cluster: &api.ClusterInfo{Leader: "n2", Replicas: others}},
		}}}
	}
	if needed {
		hold(all[1], false, peer(all[2]))
		hold(all[2], true, peer(all[1]))
	} else {
		hold(all[1], true)
	}
	return all
}

func TestReplacedServerIsToldApartFromItsSuccessor(t *testing.T) {
	for needed, want := range map[bool]struct{ advice, counts string }{
		true:  {"keep it running", "member 1/0, old 1/1"},
		false: {"safe to stop", "member 1/1, old 0/0"},
	} {
		for variant := range 4 { // either member leads the meta group, and the replies arrive in either order
			servers := replacement(variant/2, needed)
			if variant%2 == 1 {
				slices.Reverse(servers)
			}
			v := survey(t, servers)
			for _, account := range []string{"", "A"} {
				got := v.visibleTo(account).Problems(Expectations{Servers: 2})
				if len(got) != 1 || got[0].Severity != Warning || !strings.Contains(got[0].Text, "n2 at 10.0.0.9:3") || !strings.Contains(got[0].Text, want.advice) {
					t.Errorf("needed %v, variant %d, account %q: %v", needed, variant, account, got)
				}
			}
			member, old := v.Server("n2"), v.find(func(s *Server) bool { return s.id == "old" })
			counts := fmt.Sprintf("member %d/%d, old %d/%d", member.Streams, member.Leaders, old.Streams, old.Leaders)
			if counts != want.counts || member.Unhealthy != "" || v.OnlineServers() != 2 || len(v.Meta.Others) != 1 {
				t.Errorf("needed %v, variant %d: streams/leaders of %s; %d online; member %+v", needed, variant, counts, v.OnlineServers(), member)
			}
		}
	}
}

func TestReplacedServerInPartialViews(t *testing.T) {
	for want, change := range map[string]func([]*fakeServer) []*fakeServer{
		"server n2 is unreachable": func(all []*fakeServer) []*fakeServer { return slices.Delete(all, 1, 2) },
		"run this command against a member": func(all []*fakeServer) []*fakeServer {
			all[2].jsz.Membership.Removed = true
			return all[2:]
		},
		"server n2 at 0.0.0.0:3 is not healthy": func(all []*fakeServer) []*fakeServer {
			for _, s := range all {
				s.jsz.Membership = nil // an older release
			}
			return all
		},
	} {
		got := fmt.Sprint(survey(t, change(replacement(0, true))).Problems(Expectations{}))
		if !strings.Contains(got, want) || strings.Contains(got, "safe to stop") {
			t.Errorf("want %q in %s", want, got)
		}
	}
}

func TestAccountViewCreditsTheMember(t *testing.T) {
	v := &View{
		Servers: []*Server{{Name: "n2", id: "old", Online: true}, {Name: "n2", id: "new", Online: true}},
		Groups:  []*Group{{Stream: "s", Leader: "n2"}},
	}
	v.count()
	v.setRemoved(survey(t, replacement(0, false)).removed())
	if s := v.Server("n2"); s.id != "new" || s.Streams != 1 || v.OnlineServers() != 1 {
		t.Errorf("%d servers online, and the member is %+v", v.OnlineServers(), s)
	}
}

func TestDeadRemovedServerMayBeDiscardedUnlessItIsNeeded(t *testing.T) {
	for _, needed := range []bool{false, true} {
		members := replacement(0, false)[:2]
		members[0].jsz.Membership.Former = []monitor.FormerMember{{Peer: "dead", Name: "n3", Needed: needed}, {Peer: "older", Name: "n3"}}
		v := survey(t, members)
		if r, err := v.OKToStop("n3", true); err != nil || r.OK == needed {
			t.Errorf("needed %v: %+v, %v", needed, r, err)
		}
		if r, err := v.OKToStop("typo", true); err == nil {
			t.Errorf("an unknown name gets the report %+v", r)
		}
	}
}
