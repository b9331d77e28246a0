package main

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestRemovalNamesTheServerThatWasSeen(t *testing.T) {
	v := &clusterView{Meta: &metaView{Leader: "n0", leaderID: "A", Others: []*api.PeerInfo{{Name: "n1", Peer: "B"}, {Name: "n2", Peer: "C"}}}}
	for name, id := range map[string]string{"n0": "A", "n1": "B"} {
		if req := v.removal(name); req.Peer != name || req.PeerID != id {
			t.Errorf("%s: %+v", name, req)
		}
	}
}
