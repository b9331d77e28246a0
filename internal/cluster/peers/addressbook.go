package peers

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	addressesEvery = 200 * time.Millisecond
	// redialWindow is how long this server keeps dialing a server that is neither a member nor connected.
	redialWindow = 10 * time.Second

	// The host names in the routes are resolved this often by an uninitialized server, and by one that misses others.
	resolveBlankEvery = 500 * time.Millisecond
	resolveEvery      = 2 * time.Second
)

// addressBook decides which addresses the transport dials. It learns a server's address from three sources: the
// server's own handshake, the peers that are connected to it, and its record in the meta group. The first two sources
// need no leader. Servers therefore find each other at new addresses, as long as the configured routes link all of
// them, directly or through other servers.
type addressBook struct {
	peers *Peers
	wake  chan struct{}
	sent  map[uint64]sentRoutes // by recipient; owned by run

	mu       sync.Mutex
	greeted  map[uint64]announcedAddress
	reported map[uint64]map[uint64]string // by the reporting peer, then by server

	remembered []*meta.Server // see Remember; guarded by mu
}

// announcedAddress is the address in a server's latest handshake.
type announcedAddress struct {
	address      string
	at           time.Time
	messagesOnly bool
}

// sentRoutes is the last address list that was queued for a peer. It also records when the connection to the peer was
// established, so that the list is sent again after a reconnect.
type sentRoutes struct {
	routes map[uint64]string
	since  time.Time
}

func newAddressBook(p *Peers) *addressBook {
	b := &addressBook{
		peers: p, wake: make(chan struct{}, 1), sent: make(map[uint64]sentRoutes),
		greeted: make(map[uint64]announcedAddress), reported: make(map[uint64]map[uint64]string),
	}
	p.Handle(peer.KindRoutes, b.receive)
	p.WatchPeers(func(uint64, string, bool) { b.kick() })
	return b
}

func (b *addressBook) kick() { loop.Wake(b.wake) }

// note records the address from an accepted handshake.
func (b *addressBook) note(server uint64, g *Greeting) {
	if !dialable(g.Route) {
		return
	}
	b.mu.Lock()
	old, known := b.greeted[server]
	b.greeted[server] = announcedAddress{g.Route, time.Now(), g.MessagesOnly}
	b.mu.Unlock()
	if known && old.address == g.Route {
		return
	}
	if known && b.peers.Reachable(server) {
		// The server has restarted at a new address. Its old host may have vanished without a TCP reset. Reconnect,
		// because the dead connections would block the new ones until they time out.
		b.peers.Transport.Reconnect(server)
	}
	b.kick()
}

// receive records which servers a peer is connected to, and where.
func (b *addressBook) receive(from uint64, payload []byte) error {
	var routes map[uint64]string
	if err := json.Unmarshal(payload, &routes); err != nil {
		return fmt.Errorf("malformed list of routes: %w", err)
	}
	b.mu.Lock()
	b.reported[from] = routes
	b.mu.Unlock()
	b.kick()
	return nil
}

func (b *addressBook) run() {
	for range loop.Every(b.peers.host.Ctx, addressesEvery, b.wake) {
		if h := b.peers.host; h.Identity().Blank() && !h.Options.MessagesOnly {
			for _, address := range b.peers.Seeds() { // A reload may have added some.
				b.peers.Transport.Dial(address)
			}
			b.peers.Transport.DialEach(b.peers.Seeds(), resolveBlankEvery)
			b.dialMessagesOnly() // Package bootstrap decides which other servers an uninitialized one dials.
			// Share addresses even before this server has joined. It may be the only link between the members, and they
			// cannot admit it until they have found each other and elected a leader.
			b.share()
			continue
		}
		b.peers.Transport.DialOnly(b.wanted(time.Now()))
		var routes []string
		if b.searching() {
			routes = b.peers.Seeds()
		}
		b.peers.Transport.DialEach(routes, resolveEvery)
		b.share()
	}
}

// searching reports whether a server may be waiting at any address of a route's name. That includes the only member of a
// cluster, which must notice if its routes lead to another cluster.
func (b *addressBook) searching() bool {
	p, m := b.peers, b.peers.host.Meta()
	if m == nil {
		return len(p.StoragePeers()) == 0
	}
	members := m.Servers()
	return len(members) < 2 || slices.ContainsFunc(members, func(s *meta.Server) bool { return !p.IsUp(s.ID) })
}

func (b *addressBook) dialMessagesOnly() {
	greeted, _ := b.known()
	for _, id := range slices.Sorted(maps.Keys(greeted)) {
		if greeted[id].messagesOnly {
			b.peers.Transport.Dial(greeted[id].address)
		}
	}
}

// known returns the addresses from handshakes, and the address list that each peer has reported. Both maps are copies,
// but the lists inside the second are shared and must not be modified.
func (b *addressBook) known() (map[uint64]announcedAddress, map[uint64]map[uint64]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.greeted), maps.Clone(b.reported)
}

// Reported reports whether a peer has said that it is connected to a server.
func (p *Peers) Reported(server uint64) bool {
	_, reported := p.addresses.known()
	for _, routes := range reported { // order: any will do
		if _, ok := routes[server]; ok {
			return true
		}
	}
	return false
}

// wanted returns the addresses to dial. It also forgets the addresses of servers that are neither cluster members nor
// recently connected.
func (b *addressBook) wanted(now time.Time) []string {
	p, m := b.peers, b.peers.host.Meta()
	member := func(id uint64) bool { return m != nil && m.Server(id) != nil && !m.Server(id).Removed }
	all := p.Seeds()
	greeted, reported := b.known()
	for id, a := range greeted { // order: sorted below
		if member(id) || p.Reachable(id) || p.Transport.Calling(id) || now.Sub(a.at) < redialWindow {
			all = append(all, a.address)
		} else {
			b.forget(id, a)
		}
	}
	for from, routes := range reported { // order: sorted below
		for id, address := range routes { // order: sorted below
			if !p.IsUp(id) && p.Reachable(from) && dialable(address) {
				all = append(all, address)
			}
		}
	}
	for _, s := range b.members(m) {
		if s.Route != "" && !p.IsUp(s.ID) {
			all = append(all, s.Route)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Remember makes this server dial the given members until the meta group is open.
func (p *Peers) Remember(members []*meta.Server) {
	b := p.addresses
	b.mu.Lock()
	b.remembered = members
	b.mu.Unlock()
	b.kick()
}

func (b *addressBook) members(m *meta.Machine) []*meta.Server {
	if m != nil {
		return m.Servers()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.remembered
}

// forget drops the addresses learned from a server. seen is the handshake record that the caller examined; if the
// server has completed a newer handshake since, forget does nothing.
func (b *addressBook) forget(server uint64, seen announcedAddress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.greeted[server] == seen {
		delete(b.greeted, server)
		delete(b.reported, server)
	}
}

// share sends the addresses of the connected servers to each peer that does not have the current list.
func (b *addressBook) share() {
	greeted, _ := b.known()
	links, routes := b.peers.PeerLinks(), make(map[uint64]string)
	for _, l := range links {
		if a, ok := greeted[l.Server]; ok {
			routes[l.Server] = a.address
		}
	}
	sent := make(map[uint64]sentRoutes, len(links))
	for _, l := range links {
		if last, ok := b.sent[l.Server]; ok && last.since.Equal(l.Since) && maps.Equal(last.routes, routes) {
			sent[l.Server] = last
		} else if b.send(l.Server, routes) == nil {
			sent[l.Server] = sentRoutes{routes, l.Since}
		}
	}
	b.sent = sent
}

func (b *addressBook) send(to uint64, routes map[uint64]string) error {
	payload := host.EncodeJSON(routes)
	return b.peers.SendPeer(to, peer.LaneRequests, peer.KindRoutes, func(dst []byte) []byte { return append(dst, payload...) })
}

// dialable reports whether an address has a host and a port.
func dialable(address string) bool {
	_, _, err := net.SplitHostPort(address)
	return err == nil && !Unlocated(address)
}
