// Package routes connects the brokers of a cluster's servers. Each server announces its clients' subscriptions to the
// others, and forwards a message once to every server that has a matching subscription.
//
// The package tracks each peer's interest. That record is empty while the peer is unreachable, and matches the peer's
// announcements once it is reachable again. Core messages are delivered at most once: those that do not fit into the
// send queue are dropped. The broker matches subjects, and package peer owns the connections.
package routes

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
)

// Routes connects one broker to the other servers of its cluster.
type Routes struct {
	broker   *broker.Broker
	cluster  servers
	gateway  *gateway // nil on a server without JetStream
	resender resender

	// mu is held while announcements are queued, so that peers receive them in order.
	mu              sync.Mutex
	local           map[interest]bool // the subscriptions of this server's clients
	far             map[uint64]*far
	clients, leaves addresses
	isolated        bool // see SetIsolated
	excluded        bool // see SetExcluded
}

// servers is the part of cluster.Cluster that connects this server to the others.
type servers interface {
	Handle(kind peer.Kind, f func(from uint64, payload []byte) error)
	WatchPeers(f func(server uint64, name string, up bool))
	Tell(name string, value any)
	Told(server uint64, name string) json.RawMessage
	PeerName(server uint64) string
	Reachable(server uint64) bool
	SendPeer(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error
	SendFlow(server uint64, lane peer.Lane, flow peer.Flow, kind peer.Kind, build func([]byte) []byte) error
	Crowded(server uint64, lane peer.Lane) bool
}

// interest describes a subscription that is announced to other servers. cluster is empty for a client's subscription.
// For a subscription from a leaf connection, it names the remote cluster.
type interest struct{ account, subject, queue, cluster string }

// addresses holds the URLs that the servers advertise to clients or to leaf nodes. It is guarded by Routes.mu.
type addresses struct {
	kind  peer.Kind
	own   []string
	known map[uint64][]string // of the other servers
	lost  map[uint64][]string // the last known URLs of unreachable servers; nil for leaf URLs
	heard func([]string)      // called when known changes
}

// far is the state of one peer.
type far struct {
	r      *Routes
	server uint64
	synced bool // it has the full interest and receives updates; guarded by r.mu

	deferred broker.DeferredReplies

	mu   sync.Mutex
	subs map[interest]*broker.Sub // the interest that it has announced
}

// New creates the routes of a broker and registers their message handlers with the cluster. It must be called before
// the cluster starts.
func New(b *broker.Broker, c *cluster.Cluster) *Routes {
	r := &Routes{broker: b, cluster: c, local: make(map[interest]bool), far: make(map[uint64]*far)}
	r.clients = addresses{kind: peer.KindClientURLs, known: make(map[uint64][]string), lost: make(map[uint64][]string)}
	r.leaves = addresses{kind: peer.KindLeafURLs, known: make(map[uint64][]string)}
	c.Handle(peer.KindAskInterest, func(from uint64, _ []byte) error { r.sendInterest(from); return nil })
	c.Handle(peer.KindInterest, r.learn)
	c.HandleBatched(func() peer.Receiver { return &inbound{r: r} }, peer.KindMessage, peer.KindLeafMessage, peer.KindTraced)
	c.Handle(peer.KindClientURLs, func(from uint64, b []byte) error { return r.learnURLs(&r.clients, from, b) })
	c.Handle(peer.KindLeafURLs, func(from uint64, b []byte) error { return r.learnURLs(&r.leaves, from, b) })
	c.Tell(classCapability, true)
	c.WatchPeers(r.peerChanged)
	if c.MessagesOnly() {
		startRelay(r)
	} else {
		r.gateway = newGateway(b, c)
	}
	b.WatchAccounts(func(a *broker.Account) {
		name := a.Name()
		a.WatchLocal(func(subject, queue string, on bool) {
			r.changed(interest{account: name, subject: subject, queue: queue}, on)
		})
		a.WatchLeaves(func(subject, queue, cluster string, on bool) { r.changed(interest{name, subject, queue, cluster}, on) })
	})
	return r
}

// peerChanged is called when a server becomes reachable or unreachable.
func (r *Routes) peerChanged(server uint64, _ string, up bool) {
	if up {
		// Request the peer's subscriptions, which this server discarded when the peer disconnected. Also send this
		// server's subscriptions unasked, because the peer may have requested them before this server was able to
		// reply.
		r.send(server, peer.KindAskInterest, func(b []byte) []byte { return b })
		r.sendInterest(server)
		return
	}
	r.mu.Lock()
	f := r.far[server]
	delete(r.far, server)
	if urls := r.clients.known[server]; urls != nil && len(r.clients.lost) < lostMax {
		r.clients.lost[server] = urls
	}
	delete(r.clients.known, server)
	delete(r.leaves.known, server)
	r.mu.Unlock()
	if f != nil {
		f.forget()
	}
	r.tellURLs(&r.clients)
	r.tellURLs(&r.leaves)
}

// Advertise announces this server's client URLs. heard is called with the other servers' URLs, immediately and after
// every change.
func (r *Routes) Advertise(urls []string, heard func([]string)) { r.advertise(&r.clients, urls, heard) }

// AdvertiseLeaves is like Advertise, for the URLs of the leaf node listeners.
func (r *Routes) AdvertiseLeaves(urls []string, heard func([]string)) {
	r.advertise(&r.leaves, urls, heard)
}

// lostMax bounds the number of unreachable servers whose URLs are remembered.
const lostMax = 64

// SetIsolated records whether this server is cut off from the majority. An isolated server keeps advertising the
// servers that it cannot reach, because clients forget a URL that is no longer advertised and could then not fail over.
func (r *Routes) SetIsolated(isolated bool) {
	r.mu.Lock()
	r.isolated = isolated
	r.mu.Unlock()
	r.tellURLs(&r.clients)
}

// SetExcluded withdraws this server's URLs from its peers while it refuses clients and leaf nodes.
func (r *Routes) SetExcluded(excluded bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.excluded == excluded {
		return
	}
	r.excluded = excluded
	for _, f := range r.far { // order: each server is notified independently
		r.sendURLs(&r.clients, f)
		r.sendURLs(&r.leaves, f)
	}
}

func (r *Routes) advertise(a *addresses, urls []string, heard func([]string)) {
	r.mu.Lock()
	a.own, a.heard = urls, heard
	for _, f := range r.far { // order: each server is notified independently
		r.sendURLs(a, f)
	}
	r.mu.Unlock()
	r.tellURLs(a)
}

func (r *Routes) sendURLs(a *addresses, f *far) {
	urls := a.own
	if r.excluded {
		urls = nil
	}
	r.announce(f, a.kind, func(b []byte) []byte { return appendStrings(b, urls...) })
}

func (r *Routes) learnURLs(a *addresses, from uint64, payload []byte) error {
	var urls []string
	for len(payload) > 0 {
		var s [1]string
		var ok bool
		if payload, ok = takeStrings(payload, s[:]); !ok {
			return errMalformed
		}
		urls = append(urls, s[0])
	}
	r.mu.Lock()
	a.known[from] = urls
	maps.DeleteFunc(a.lost, func(id uint64, old []string) bool { return id == from || slices.Equal(old, urls) })
	r.mu.Unlock()
	r.tellURLs(a)
	return nil
}

func (r *Routes) tellURLs(a *addresses) {
	r.mu.Lock()
	heard := a.heard
	var all []string
	for _, urls := range a.known { // order: sorted below
		all = append(all, urls...)
	}
	for _, urls := range a.lost { // order: sorted below
		if r.isolated {
			all = append(all, urls...)
		}
	}
	r.mu.Unlock()
	if heard != nil {
		slices.Sort(all)
		heard(all)
	}
}

// changed records that this server gained or lost interest in a subject. It sends the change to the peers that have
// already received this server's full list of subscriptions.
func (r *Routes) changed(i interest, on bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if on {
		r.local[i] = true
	} else {
		delete(r.local, i)
	}
	for _, f := range r.far { // order: each server is notified independently
		if !f.synced {
			continue
		}
		f.synced = r.announce(f, peer.KindInterest, func(b []byte) []byte { return appendInterest(b, i, on) })
	}
}

// announce sends a frame that the peer must not miss. If the send queue is full, it arranges for all of this server's
// announcements to be sent to the peer again later.
func (r *Routes) announce(f *far, kind peer.Kind, build func([]byte) []byte) bool {
	return r.resender.sent(f.server, r.cluster.SendPeer(f.server, peer.LaneRequests, kind, build), func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if f := r.far[f.server]; f != nil {
			r.announceAllLocked(f)
		}
	})
}

// sendInterest sends this server's full interest to a peer.
func (r *Routes) sendInterest(server uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.announceAllLocked(r.farLocked(server))
}

func (r *Routes) announceAllLocked(f *far) {
	f.synced = r.announce(f, peer.KindInterest, func(b []byte) []byte {
		b = append(b, opReset)
		for i := range r.local { // order: a set
			b = appendInterest(b, i, true)
		}
		return b
	})
	r.sendURLs(&r.clients, f)
	r.sendURLs(&r.leaves, f)
}

func (r *Routes) farLocked(server uint64) *far {
	f := r.far[server]
	if f == nil {
		f = &far{r: r, server: server, subs: make(map[interest]*broker.Sub)}
		r.far[server] = f
	}
	return f
}

// send queues a frame for a server, or drops it if the server is unreachable or its queue is full.
func (r *Routes) send(server uint64, kind peer.Kind, build func([]byte) []byte) {
	_ = r.cluster.SendPeer(server, peer.LaneRequests, kind, build)
}

// An interest frame tells a peer about this server's subscriptions. It is a sequence of these operations. Except for a
// reset, each is followed by a length-prefixed account, subject and queue. The two leaf operations also carry the name
// of the cluster at the other end of the leaf connection.
const (
	opReset = iota
	opOn
	opOff
	opLeafOn
	opLeafOff
)

func appendInterest(b []byte, i interest, on bool) []byte {
	op := byte(opOff)
	if on {
		op = opOn
	}
	if i.cluster != "" {
		return appendStrings(append(b, op+opLeafOn-opOn), i.account, i.subject, i.queue, i.cluster)
	}
	b = append(b, op)
	return appendStrings(b, i.account, i.subject, i.queue)
}

var errMalformed = errors.New("routes: malformed frame")

// learn applies a peer's interest frame.
func (r *Routes) learn(from uint64, payload []byte) error {
	r.mu.Lock()
	f := r.farLocked(from)
	r.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	for len(payload) > 0 {
		op := payload[0]
		payload = payload[1:]
		if op == opReset {
			f.forgetLocked()
			continue
		}
		var s [4]string
		names := s[:3]
		if op >= opLeafOn {
			names, op = s[:], op-opLeafOn+opOn
		}
		var ok bool
		if payload, ok = takeStrings(payload, names); !ok {
			return errMalformed
		}
		i := interest{s[0], s[1], s[2], s[3]}
		switch {
		case op == opOn && f.subs[i] == nil && i.cluster != "":
			f.subs[i] = r.broker.Account(i.account).SubscribeRemoteLeaf(i.subject, i.queue, f, i.cluster)
		case op == opOn && f.subs[i] == nil:
			f.subs[i] = r.broker.Account(i.account).SubscribeRemote(i.subject, i.queue, f)
		case op == opOn: // A client has subscribed to its inbox again.
			r.broker.Account(i.account).DoubtDeliveries(i.subject)
		case op == opOff && f.subs[i] != nil:
			f.subs[i].Close()
			delete(f.subs, i)
		}
	}
	return nil
}

func (f *far) forget() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.forgetLocked()
}

func (f *far) forgetLocked() {
	for i, s := range f.subs { // order: all are closed
		s.Close()
		delete(f.subs, i)
	}
}

// Forward sends a message to the peer. See broker.Remote.
//
//	| flags 1 | queues uvarint | account, to, subject, reply, queues..., header, data |
//
// In flags, bit 0 is the argument plain. Bits 1 to 3 hold the broker.Content plus one, or 0 if that is not reported. See
// class.go for bits 4 to 7.
func (f *far) Forward(a *broker.Account, to string, m *broker.Msg, plain bool, queues []string) {
	reply := m.Reply
	var flags byte
	if broker.Opaque(reply, m.Header, m.Data) {
		flags = byte(m.Content+1) << 1
	}
	if plain {
		flags |= 1
	}
	flags |= classFlags(m.Class)
	kind, origin := peer.KindMessage, m.Origin()
	if m.Trace != nil {
		kind = peer.KindTraced
	} else if origin != "" {
		kind = peer.KindLeafMessage
	}
	err := f.r.cluster.SendFlow(f.server, peer.LaneRequests, flowOf(a, to, m), kind, func(b []byte) []byte {
		if kind != peer.KindMessage {
			b = appendStrings(b, origin)
		}
		b = binary.AppendUvarint(append(b, flags), uint64(len(queues)))
		b = appendStrings(b, a.Name(), to, m.Subject, reply)
		b = appendStrings(b, queues...)
		b = fields.AppendBytes(b, m.Header)
		return append(b, m.Data...)
	})
	if err != nil {
		subj, _ := broker.SplitAddress(to)
		a.DoubtDeliveries(subj)
	}
}

// Crowded implements broker.CrowdedRemote.
func (f *far) Crowded() bool { return f.r.cluster.Crowded(f.server, peer.LaneRequests) }

// Deferred implements broker.CrowdedRemote.
func (f *far) Deferred() *broker.DeferredReplies { return &f.deferred }

// Peer identifies the server, which always supports tracing. See broker.TracingRemote.
func (f *far) Peer() (msgtrace.Peer, bool) {
	return f.r.peer(f.server), true
}

func (r *Routes) peer(server uint64) msgtrace.Peer {
	return msgtrace.Peer{Kind: msgtrace.Router, ID: server, Name: r.cluster.PeerName(server)}
}

func appendStrings(b []byte, all ...string) []byte {
	for _, s := range all {
		b = fields.AppendBytes(b, s)
	}
	return b
}

// takeStrings reads length-prefixed strings into dst, and returns the remaining bytes.
func takeStrings(b []byte, dst []string) (rest []byte, ok bool) {
	d := fields.Reader{B: b}
	for i := range dst {
		dst[i] = string(d.Bytes())
	}
	return d.B, !d.Bad
}
