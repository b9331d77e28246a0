package leaf

import (
	"strings"
	"testing"
)

func TestLargeRepliesKeepTheConnection(t *testing.T) {
	small := func(o *Options) { o.PayloadMax = 1000 }
	hub := open(t, "hub", small)
	edge := open(t, "edge", small, hub)
	atEdge, atHub, key := edge.subscribe("_INBOX.edge", ""), hub.subscribe("_INBOX.hub", ""), edge.subscribe("write", "")
	hub.awaitAllInterest(edge)
	edge.awaitAllInterest(hub)
	large := strings.Repeat("x", 1400)

	hub.a.Publish(nil, "_INBOX.edge", "", nil, []byte(large))
	atEdge.expect(t, "_INBOX.edge "+large)

	edge.a.Publish(nil, "_INBOX.hub", "", nil, []byte(large))
	atHub.expect(t, "_INBOX.hub "+strings.TrimSpace(replyTooLarge))
	if edge.log.has("Maximum Payload") || hub.log.has("Maximum Payload") {
		t.Fatal("a reply closed the connection")
	}

	// The limit still holds for everything else.
	hub.a.Publish(nil, "write", "", nil, []byte(large))
	eventually(t, "the violation is logged", func() bool { return edge.log.has("Maximum Payload") })
	if got := key.all(); len(got) > 0 {
		t.Errorf("an oversized write was delivered: %.20q", got)
	}
}
