package routes

import (
	"strings"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// flowOf returns the flow that keeps a routed message in order. A connection's messages keep their order on all
// subjects. The server's own keep it per inbox, so that one client's download does not delay another's replies, and
// otherwise per account, because a stream republishes to many subjects.
//
// Subscriptions are announced in peer.Urgent frames, so a request never overtakes the subscription to its reply.
func flowOf(a *broker.Account, to string, m *broker.Msg) peer.Flow {
	switch {
	case m.Origin() != "":
		return peer.NamedFlow(m.Origin())
	case m.Client != nil:
		return peer.ClientFlow(m.Client.ID())
	case !broker.IsInbox(to):
		return peer.NamedFlow(a.Name())
	}
	subj, _ := broker.SplitAddress(to)
	_, rest, _ := strings.Cut(subj, ".")
	id, _, _ := strings.Cut(rest, ".")
	return peer.NamedFlow(id)
}
