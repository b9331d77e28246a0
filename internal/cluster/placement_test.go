package cluster

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
)

// A rolled-back server gets no replica of a stream that its version does not support, and no such stream is created.
func TestEarlierVersionPutBack(t *testing.T) { synctest.Test(t, testEarlierVersionPutBack) }

func testEarlierVersionPutBack(t *testing.T) {
	c := prepareTrio(t, 3)
	c.more = holdFormat // An older build is refused once the format has risen.
	c.startAll()
	s, other := c.servers[0], c.servers[1].ServerID()
	eventually(t, "all to say what they understand", func() bool { return s.Understands(meta.FormatHeld) })
	s.AcceptPeer(peer.Hello{Server: other, Name: "n1"}, peers.Greeting{MetaFormat: meta.FormatBatches - 1})
	if s.Understands(meta.FormatBatches) || !s.Understands(meta.FormatBatches-1) {
		t.Error("goes by what the server said before")
	}
	plain, counters := bucket("a", 1, api.FileStorage), bucket("a", 1, api.FileStorage)
	counters.AllowMsgCounter = true
	if !slices.Contains(s.placer.Free(&meta.Stream{Config: *plain}, 0), other) {
		t.Error("the server gets no replica at all")
	}
	if slices.Contains(s.placer.Free(&meta.Stream{Config: *counters}, 0), other) {
		t.Error("the server gets a replica of a stream that it does not know how to count in")
	}
}
