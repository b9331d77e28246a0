package clusterview

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestRemovedServerIsNotCountedAsOnline(t *testing.T) {
	v := &View{
		Meta:    &Meta{Leader: "a", Size: 2, Others: []*api.PeerInfo{{Name: "b"}}},
		Servers: []*Server{{Name: "a", Online: true}, {Name: "b", Online: true}, {Name: "removed", Online: true}},
	}
	if n, state := v.OnlineServers(), v.State(v.Server("removed")); n != 2 || state != "online, not a member" {
		t.Errorf("%d servers online, and the removed one is %q", n, state)
	}
	v.Meta.Leader = "" // The membership is unknown.
	if n := v.OnlineServers(); n != 3 {
		t.Errorf("%d servers online without a meta leader", n)
	}
}
