package routes

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
)

// relay runs on a server without JetStream and forwards JetStream messages to a gateway, which is a peer that has
// JetStream. It keeps the same gateway until the connection is lost, because a client's writes stay in order only along
// one path.
type relay struct {
	routes  *Routes
	senders senderCache
	gateway atomic.Uint64 // 0 if there is none; changed under mu

	mu       sync.Mutex
	accounts []*broker.Account
	offers   map[uint64]*offer
	subs     map[service]*broker.Sub
}

// offer is what one gateway has announced.
type offer struct {
	aliases  []broker.Mapping
	services map[service]bool
}

func startRelay(routes *Routes) {
	r := &relay{routes: routes, offers: make(map[uint64]*offer), subs: make(map[service]*broker.Sub)}
	routes.cluster.Tell(isRelay, true)
	routes.cluster.Handle(peer.KindServices, r.learn)
	routes.cluster.WatchPeers(r.peerChanged)
	routes.broker.WatchAccounts(func(a *broker.Account) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.accounts = append(r.accounts, a)
		if o := r.offers[r.gateway.Load()]; o != nil {
			r.open(a, o)
		}
	})
}

func (r *relay) peerChanged(server uint64, _ string, up bool) {
	if up {
		if r.routes.cluster.Told(server, isGateway) != nil {
			r.routes.send(server, peer.KindServices, func(b []byte) []byte { return b })
		}
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.offers, server)
	if r.gateway.Load() == server {
		r.follow()
	}
}

// learn applies a gateway's announcements.
func (r *relay) learn(from uint64, payload []byte) error {
	var reset *offer
	var changed []service
	var on []bool
	for d := (fields.Reader{B: payload}); len(d.B) > 0; {
		op := d.Byte()
		if op == opReset {
			reset = &offer{services: make(map[service]bool)}
			if json.Unmarshal(d.Bytes(), &reset.aliases) != nil || broker.CheckMappings(reset.aliases) != nil {
				return errMalformed
			}
			continue
		}
		account, subject := string(d.Bytes()), string(d.Bytes())
		if d.Bad {
			return errMalformed
		}
		// Look up the account without holding r.mu, because creating an account calls back into this relay.
		changed, on = append(changed, service{r.routes.broker.Account(account), subject}), append(on, op == opOn)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if reset != nil {
		r.offers[from] = reset
	}
	o, current := r.offers[from], r.gateway.Load()
	if o == nil {
		return nil // The full list is requested again when the connection is back.
	}
	for i, s := range changed {
		delete(o.services, s)
		if on[i] {
			o.services[s] = true
		}
		if from == current && reset == nil {
			r.subscribe(s, on[i])
		}
	}
	if current == 0 || from == current && reset != nil {
		r.follow()
	}
	return nil
}

// follow chooses a new gateway if the current one is gone, and updates the relay's subscriptions to match the subjects
// that the gateway announces. The caller holds the lock.
func (r *relay) follow() {
	server := r.gateway.Load()
	if r.offers[server] == nil {
		server = 0
		for _, id := range slices.Sorted(maps.Keys(r.offers)) {
			if r.routes.cluster.Reachable(id) {
				server = id
				break
			}
		}
		r.gateway.Store(server)
	}
	o := r.offers[server]
	for s := range r.subs { // order: each is handled alone
		if o == nil || !o.services[s] && s.subject != apiSubjects {
			r.subscribe(s, false)
		}
	}
	if o == nil {
		return
	}
	for _, a := range r.accounts {
		r.open(a, o)
	}
	for s := range o.services { // order: each is handled alone
		r.subscribe(s, true)
	}
}

// open gives an account the JetStream API.
func (r *relay) open(a *broker.Account, o *offer) {
	a.Alias(o.aliases)
	r.subscribe(service{a, apiSubjects}, true)
}

func (r *relay) subscribe(s service, on bool) {
	switch sub := r.subs[s]; {
	case on && sub == nil:
		r.subs[s] = s.account.Subscribe(s.subject, "", func(m *broker.Msg) { r.take(s, *m) })
	case !on && sub != nil:
		sub.Close()
		delete(r.subs, s)
	}
}

// take forwards a message to the gateway after routing has shown whether the message has other recipients. "No
// responders" promises that a publish had no effect, so the gateway may send it only if it is the sole recipient.
// Overlapping imports, for example, can produce several copies of one message.
func (r *relay) take(s service, m broker.Msg) {
	m.Out.AfterRouting(func(sole bool) { r.forward(s, &m, sole) })
}

// forward sends a message to the gateway. It runs on the publisher's goroutine.
//
//	| length-prefixed sender, account, subscription, subject, shown subject, reply, header | data |
func (r *relay) forward(s service, m *broker.Msg, sole bool) {
	gateway := r.gateway.Load()
	sender := r.withOwner(r.senders.encode(m.Client, sole), m)
	// Like any routed message, it is dropped if the gateway is unreachable or its queue is full.
	_ = r.routes.cluster.SendFlow(gateway, peer.LaneRequests, flowOf(s.account, m.Subject, m), peer.KindRelayed, func(b []byte) []byte {
		b = appendStrings(fields.AppendBytes(b, sender), s.account.Name(), s.subject, m.Subject, m.Bears, m.Reply)
		return append(fields.AppendBytes(b, m.Header), m.Data...)
	})
}
