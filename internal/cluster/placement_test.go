package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
)

// A rolled-back server's latest handshake counts.
func TestEarlierVersionPutBack(t *testing.T) { synctest.Test(t, testEarlierVersionPutBack) }

func testEarlierVersionPutBack(t *testing.T) {
	c := prepareTrio(t, 3)
	c.more = holdFormat // An older build is refused once the format has risen.
	c.startAll()
	s, other := c.servers[0], c.servers[1].ServerID()
	s.AcceptPeer(peer.Hello{Server: other, Name: "n1"}, peers.Greeting{MetaLatest: meta.FormatMin})
	if !s.Lacks(other, meta.Format) || s.Understands(meta.Format) || !s.Understands(meta.FormatMin) {
		t.Error("goes by what the server said before")
	}
}
