package clusterview

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/monitor"
)

func TestOKToStop(t *testing.T) {
	bucket := func(members ...*api.PeerInfo) func(*View) {
		return func(v *View) { v.Groups[0].Members = members }
	}
	current := func(name string) *api.PeerInfo { return &api.PeerInfo{Name: name, Current: true} }
	for name, c := range map[string]struct {
		change  func(*View)
		server  string
		forGood bool
		ok      bool
		says    string
	}{
		"healthy":                  {func(*View) {}, "n1", true, true, "[] []"},
		"one replica":              {func(*View) {}, "n3", false, true, "stream one of account A"},
		"one replica for good":     {func(*View) {}, "n3", true, false, "stream one of account A"},
		"streams unknown":          {func(v *View) { v.Server("n2").streamsUnknown = true }, "n2", true, false, "n2 did not report its streams"},
		"streams unknown, returns": {func(v *View) { v.Server("n2").streamsUnknown = true }, "n2", false, true, "[] []"},
		"lost already":             {func(v *View) { v.Groups[1].Lost = "gone" }, "n3", true, true, "[] []"},
		"another lags":             {bucket(current("n2"), &api.PeerInfo{Name: "n3"}), "n2", false, false, "bucket b would have 1 caught-up replica and needs 2"},
		"itself lags":              {bucket(&api.PeerInfo{Name: "n2"}, current("n3")), "n2", false, true, "[] []"},
		"another did not answer":   {func(v *View) { v.Server("n3").Online = false }, "n2", false, false, "the meta group would have 1"},
		"another is being rebuilt": {bucket(current("n2"), &api.PeerInfo{Name: "n3", Offline: true}, current("n3")), "n2", false, false, "bucket b"},
		"itself is being rebuilt":  {bucket(&api.PeerInfo{Name: "n2", Offline: true}, current("n3"), &api.PeerInfo{Name: "n2"}), "n2", false, true, "[] []"},
		"another is full":          {func(v *View) { v.Server("n3").DiskFull = true }, "n2", false, false, "1 caught-up replica with free disk space"},
		"the leader is full":       {func(v *View) { v.Server("n1").DiskFull = true }, "n2", false, false, "bucket b"},
		"itself is full":           {func(v *View) { v.Server("n2").DiskFull = true }, "n2", false, true, "[] []"},
		"the leader hangs":         {func(v *View) { v.Server("n1").stalled = true }, "n2", false, false, "n1 did not confirm an fsync"},
		"itself hangs":             {func(v *View) { v.Server("n2").stalled = true }, "n2", false, true, "[] []"},
		"the others are cut":       {func(v *View) { v.Server("n1").Warnings = []monitor.HealthWarning{{Peer: "n3"}} }, "n2", false, false, "a link between n1, n3"},
		"two replicas":             {func(v *View) { v.Groups[0].Replicas = 2; bucket(current("n2"))(v) }, "n2", false, false, "bucket b"},
		"no leader":                {func(v *View) { v.Groups[0].Leader = "" }, "n2", false, false, "bucket b has no leader"},
		"no meta leader":           {func(v *View) { v.Meta.Leader = "" }, "n2", false, false, "the meta group has no leader"},
	} {
		v := sampleView()
		v.Meta.Others = []*api.PeerInfo{current("n2"), current("n3")}
		c.change(v)
		r, err := v.OKToStop(c.server, c.forGood)
		if err != nil {
			t.Fatal(err)
		}
		if says := fmt.Sprint(r.Blockers, r.Offline); r.OK != c.ok || !strings.Contains(says, c.says) {
			t.Errorf("%s: ok %v: %s", name, r.OK, says)
		}
	}
	if _, err := sampleView().OKToStop("n9", false); err == nil {
		t.Error("an unknown server is accepted")
	}
}

func TestFollowerTrailsUntilItHasWhatTheLeaderHad(t *testing.T) {
	at := func(leader, follower uint64) *View {
		v := sampleView()
		v.Groups[0].Members = []*api.PeerInfo{{Name: "n2", Current: true}, {Name: "n3", Current: true, Lag: leader - follower}}
		v.Groups[0].applied = map[string]uint64{"n1": leader, "n2": leader - 1, "n3": follower} // n2 has stored the last one.
		return v
	}
	first := at(10, 6)
	for later, want := range map[*View]int{first: 1, at(10, 9): 1, at(20, 10): 0, {}: 1} {
		if got := first.trailing(later); len(got) != want || want > 0 && got[0].Name != "n3" {
			t.Errorf("got %d followers, want %d", len(got), want)
		}
	}
}

func TestProblemsOfHealing(t *testing.T) {
	for want, change := range map[string]func(*View){
		"the replica on n3 is offline or has not been rebuilt": func(v *View) { v.Groups[0].Members[1] = &api.PeerInfo{Name: "n3", Offline: true} },
		"stream one of account A is lost: why": func(v *View) {
			*v.Groups[1] = Group{Account: "A", Stream: "one", Replicas: 1, Lost: "why", Members: []*api.PeerInfo{{Name: "n9", Offline: true}}}
		},
		"the disk of server n2 is full": func(v *View) { v.Servers[1].DiskFull = true },
		"ok-to-stop n2 --for-good":      func(v *View) { v.Servers[1].DiskFull = true },
		"no longer fits":                func(v *View) { v.Servers[1].unfitValue = 1 << 20 },
		"has given up the undo values":  func(v *View) { v.Groups[0].undoLost = true },
		"account OLD is not configured": func(v *View) { v.Unconfigured = map[string][]string{"OLD": {"KV_x"}} },
	} {
		v := sampleView()
		change(v)
		if got := v.Problems(Expectations{}); len(got) != 1 || !strings.Contains(got[0].Text, want) {
			t.Errorf("want one problem with %q, got %v", want, got)
		}
	}
}

func TestFullDisksAreCriticalWhenPutsAreRefused(t *testing.T) {
	for full, want := range map[string]int{"n1": Warning, "n1 n2": Critical, "n3": Critical} { // n3 has a sole replica.
		v := sampleView()
		for _, name := range strings.Fields(full) {
			v.Server(name).DiskFull = true
		}
		if got := v.Problems(Expectations{}); WorstLevel(got) != want {
			t.Errorf("%s full: %v", full, got)
		}
	}
}

func TestAcceptMemoryLossAcceptsNothingElse(t *testing.T) {
	for name, c := range map[string]struct {
		change      func(*View)
		forGood, ok bool
	}{
		"healthy":               {func(*View) {}, false, true},
		"no quorum":             {func(v *View) { v.Groups[0].Members[0].Current = false }, false, false},
		"only replica on disk":  {func(*View) {}, true, false},
		"nothing else for good": {func(v *View) { v.Groups[1].Leader = "n1" }, true, true},
	} {
		v := sampleView()
		v.Meta.Others = []*api.PeerInfo{{Name: "n2", Current: true}, {Name: "n3", Current: true}}
		v.Groups = append(v.Groups, &Group{Account: "A", Stream: "KV_cache", Leader: "n3", Replicas: 1, Bytes: 1, storage: api.MemoryStorage})
		c.change(v)
		r, err := v.OKToStop("n3", c.forGood)
		if err != nil || r.OK {
			t.Fatalf("%s: before the loss is accepted: %+v, %v", name, r, err)
		}
		r.AcceptMemoryLoss()
		if r.OK != c.ok {
			t.Errorf("%s: %+v, want OK to be %t", name, r, c.ok)
		}
	}
}
