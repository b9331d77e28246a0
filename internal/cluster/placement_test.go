package cluster

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// A rolled-back server gets no replica of a stream that its version does not support, and no such stream is created.
func TestEarlierVersionPutBack(t *testing.T) { synctest.Test(t, testEarlierVersionPutBack) }

func testEarlierVersionPutBack(t *testing.T) {
	c := newTrio(t, 3)
	s, other := c.servers[0], c.servers[1].id.server
	eventually(t, "all to say what they understand", func() bool { return s.Understands(meta.Format) })
	s.peers.mu.Lock()
	g := s.peers.extra[other]
	g.MetaFormat, g.MetaLatest = meta.FormatBatches-1, 0
	s.peers.extra[other] = g
	s.peers.mu.Unlock()
	if s.Understands(meta.FormatBatches) || !s.Understands(meta.FormatBatches-1) {
		t.Error("goes by what the server said before")
	}
	plain, counters := bucket("a", 1, api.FileStorage), bucket("a", 1, api.FileStorage)
	counters.AllowMsgCounter = true
	if !slices.Contains(s.placer.candidates(plain, nil), other) {
		t.Error("the server gets no replica at all")
	}
	if slices.Contains(s.placer.candidates(counters, nil), other) {
		t.Error("the server gets a replica of a stream that it does not know how to count in")
	}
}
