package routes

import (
	"encoding/json"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/wire"
)

// A server without JetStream reaches streams through a gateway, which here means any server of the cluster with
// JetStream. Each gateway announces the subjects that its streams listen on (see broker.Account.WatchServices). The
// server without JetStream runs a relay, which subscribes to the subjects of one gateway and forwards matching messages
// to it, together with the sender's permissions. Replies and consumer deliveries return as ordinary routed messages.
//
// A relay requests the full list of subjects with an empty peer.KindServices frame. A gateway's frame of that kind is a
// sequence of operations:
//
//	| opReset | JSON of the aliases |    | opOn or opOff | account | subject |

// Handshake capabilities.
const (
	isGateway = "gateway"
	isRelay   = "relay"
)

// A server without JetStream always relays all JetStream API subjects, without waiting for its gateway (a peer with
// JetStream) to announce them. In operator mode, a gateway loads an account only on first use, so it has nothing to
// announce before the account's first request.
const (
	apiPrefix   = "$JS.API."
	apiSubjects = apiPrefix + ">"
)

type service struct {
	account *broker.Account
	subject string
}

// gateway serves the relays of a cluster.
type gateway struct {
	broker   *broker.Broker
	cluster  *cluster.Cluster
	senders  senderCache
	resender resender

	// mu is held while announcements are queued, so that they arrive in order.
	mu       sync.Mutex
	aliases  []byte // JSON; nil until JetStream serves
	services map[service]bool
	relays   map[uint64]bool // true if the relay has the full list
}

func newGateway(b *broker.Broker, c *cluster.Cluster) *gateway {
	g := &gateway{broker: b, cluster: c, services: make(map[service]bool), relays: make(map[uint64]bool)}
	c.Tell(isGateway, true)
	c.Handle(peer.KindServices, func(from uint64, _ []byte) error { g.peerChanged(from, true); return nil })
	c.HandleBatched(func() peer.Receiver { return &relayed{g: g} }, peer.KindRelayed)
	c.WatchPeers(func(server uint64, _ string, up bool) { g.peerChanged(server, up) })
	b.WatchAccounts(func(a *broker.Account) {
		a.WatchServices(func(subject string, on bool) {
			if !strings.HasPrefix(subject, apiPrefix) && !strings.HasPrefix(subject, "$SYS.") { // Every server answers $SYS itself.
				g.changed(service{a, subject}, on)
			}
		})
	})
	return g
}

// OfferJetStream lets servers without JetStream relay their JetStream messages to this server. Call it once this server
// is ready to serve streams.
func (r *Routes) OfferJetStream(aliases []broker.Mapping) error {
	text, err := json.Marshal(aliases)
	if err != nil {
		return err
	}
	g := r.gateway
	g.mu.Lock()
	defer g.mu.Unlock()
	g.aliases = text
	for server := range g.relays { // order: each server is notified independently
		g.sendAll(server)
	}
	return nil
}

func (g *gateway) peerChanged(server uint64, up bool) {
	relay := up && g.cluster.Told(server, isRelay) != nil
	g.mu.Lock()
	defer g.mu.Unlock()
	if relay {
		g.sendAll(server)
	} else {
		delete(g.relays, server)
	}
}

func (g *gateway) changed(s service, on bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	op := byte(opOff)
	delete(g.services, s)
	if on {
		op, g.services[s] = opOn, true
	}
	for server, synced := range g.relays { // order: each server is notified independently
		if !synced || !g.send(server, func(b []byte) []byte { return appendStrings(append(b, op), s.account.Name(), s.subject) }) {
			g.sendAll(server)
		}
	}
}

// sendAll sends the full list. The caller holds the lock.
func (g *gateway) sendAll(server uint64) {
	g.relays[server] = g.aliases != nil && g.send(server, func(b []byte) []byte {
		b = fields.AppendBytes(append(b, opReset), g.aliases)
		for s := range g.services { // order: a set
			b = appendStrings(append(b, opOn), s.account.Name(), s.subject)
		}
		return b
	})
}

func (g *gateway) send(server uint64, build func([]byte) []byte) bool {
	return g.resender.sent(server, g.cluster.SendPeer(server, peer.LaneRequests, peer.KindServices, build), func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if synced, connected := g.relays[server]; connected && !synced {
			g.sendAll(server)
		}
	})
}

// relayed receives the messages of one relay's connection.
type relayed struct {
	g   *gateway
	out broker.Batch
}

func (r *relayed) Frame(_ uint64, _ peer.Kind, payload []byte) error {
	defer r.out.FlushIfLarge()
	return r.g.deliver(&r.out, payload)
}

func (r *relayed) TurnEnd() { r.out.Flush() }

// deliver handles a message from a server without JetStream, and passes it to the matching streams or API handlers. See
// relay.forward for the frame layout.
func (g *gateway) deliver(out *broker.Batch, payload []byte) error {
	d := fields.Reader{B: payload}
	sender, account, subscribed := d.Bytes(), string(d.Bytes()), string(d.Bytes())
	m := broker.Msg{Subject: string(d.Bytes()), Bears: string(d.Bytes()), Reply: string(d.Bytes())}
	if header := d.Bytes(); len(header) > 0 {
		m.Header = header
	}
	m.Data = d.B
	if d.Bad {
		return errMalformed
	}
	var err error
	if m.Client, err = g.standIn(sender); err != nil {
		return err
	}
	a := g.broker.Account(account)
	taken := a.DeliverToServices(out, &m, func(subject string) bool {
		return subject == subscribed || subscribed == apiSubjects && strings.HasPrefix(subject, apiPrefix)
	})
	// Send the "no responders" status from here. The requester's own server never sends it, because there the
	// subscription that relayed the request counts as a responder.
	if taken == 0 && m.Reply != "" && m.Client != nil && m.Client.Traits().NoResponders && !a.Interest(m.Subject, "") {
		a.Publish(out, m.Reply, "", wire.NoResponders(m.Subject), nil)
	}
	return nil
}
