package peers

import (
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
)

// Peers tracks the other servers: their connections, and what they announced in the handshake.
type Peers struct {
	host      *host.Host
	Transport *peer.Transport // nil on a standalone server
	ownHost   ownHost
	addresses *addressBook
	retagged  atomic.Pointer[[]string] // replaces Route.Tags, see SetTags
	reseeded  atomic.Pointer[[]string] // replaces Route.Seeds, see SetSeeds
	hung      atomic.Bool              // the shards have made no progress for HungAfter liveness intervals

	mu       sync.Mutex
	greeted  map[uint64]peer.Hello
	extra    map[uint64]Greeting
	up       map[uint64]bool
	since    map[uint64]time.Time // when up last became true
	alive    map[uint64]time.Time // when it last told that it lives
	handlers map[peer.Kind]func(from uint64, payload []byte) error
	batched  []batched
	others   map[string]json.RawMessage
	watchers []func(server uint64, name string, up bool)
}

// New returns the peers of h. Nothing is dialed before Listen.
func New(h *host.Host) *Peers {
	p := &Peers{
		host:    h,
		greeted: make(map[uint64]peer.Hello), extra: make(map[uint64]Greeting), up: make(map[uint64]bool),
		since: make(map[uint64]time.Time), alive: make(map[uint64]time.Time),
		handlers: make(map[peer.Kind]func(uint64, []byte) error), others: make(map[string]json.RawMessage),
	}
	p.addresses = newAddressBook(p)
	return p
}

// Handle registers the handler of a kind of frame. It must be called before Start.
func (p *Peers) Handle(kind peer.Kind, f func(from uint64, payload []byte) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handlers[kind] = f
}

// Tell puts a named value into what this server tells others when it meets them. It must be called
// before Start.
func (p *Peers) Tell(name string, value any) {
	b := host.EncodeJSON(value)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.others[name] = b
}

// Told gives what a server told under a name when it was met.
func (p *Peers) Told(server uint64, name string) json.RawMessage {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.extra[server].Others[name]
}

// WatchPeers registers a function that is called when a server becomes reachable or ceases to be. It
// must be called before Start, must not block, and is called by several goroutines.
func (p *Peers) WatchPeers(f func(server uint64, name string, up bool)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watchers = append(p.watchers, f)
}

// PeerIDs lists the servers that can be reached now, sorted.
func (p *Peers) PeerIDs() []uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []uint64
	for id, up := range p.up { // order: sorted below
		if up {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	return all
}

// PeerName gives the name of a server that was met or that meta knows, or "".
func (p *Peers) PeerName(server uint64) string {
	if server == p.host.ServerID() {
		return p.host.Options.Name
	}
	if m := p.host.Meta(); m != nil {
		if s := m.Server(server); s != nil {
			return s.Name
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.greeted[server].Name
}

// SendPeer queues a peer.Urgent frame for another server. Use SendFlow for users' data.
func (p *Peers) SendPeer(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error {
	return p.SendFlow(server, lane, peer.Urgent, kind, build)
}

// SendFlow queues a frame for another server; see peer.Transport.Send.
func (p *Peers) SendFlow(server uint64, lane peer.Lane, flow peer.Flow, kind peer.Kind, build func([]byte) []byte) error {
	if p.Transport == nil {
		return peer.ErrUnreachable
	}
	return p.Transport.Send(server, lane, flow, kind, build)
}

// Crowded is peer.Transport.Crowded.
func (p *Peers) Crowded(server uint64, lane peer.Lane) bool {
	return p.Transport != nil && p.Transport.Crowded(server, lane)
}

// SendBytes sends a frame and ignores errors. Use it only for frames that are repeated if they are lost.
func (p *Peers) SendBytes(server uint64, lane peer.Lane, kind peer.Kind, b []byte) {
	_ = p.SendPeer(server, lane, kind, func(dst []byte) []byte { return append(dst, b...) })
}

// AskPeer is SendFlow for a frame that expects a reply.
func (p *Peers) AskPeer(server uint64, lane peer.Lane, flow peer.Flow, kind peer.Kind, build func([]byte) []byte) error {
	if p.Transport == nil {
		return peer.ErrUnreachable
	}
	return p.Transport.Ask(server, lane, flow, kind, build)
}

// Reachable reports whether there is a connection to a server on every lane.
func (p *Peers) Reachable(server uint64) bool {
	return p.Transport != nil && p.Transport.Reachable(server)
}

// IsUp reports whether a server is this one, or can be reached.
func (p *Peers) IsUp(server uint64) bool { return server == p.host.ServerID() || p.Reachable(server) }

// unheardMax is how long a server may not tell that it lives before others are asked rather than it. A connection is
// taken for broken much later.
const unheardMax = 5 * replica.LivenessTicks * replica.TickInterval

// Responsive reports whether a server is reachable and has sent a liveness message recently.
func (p *Peers) Responsive(server uint64) bool {
	if !p.Reachable(server) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.alive[server]
	return last.Before(p.since[server]) || time.Since(last) < unheardMax // It tells so since it belongs to the cluster.
}

// SetUp records whether a server can be reached, and notifies the watchers of a change.
func (p *Peers) SetUp(server uint64, up bool) (changed bool) {
	p.mu.Lock()
	changed = p.up[server] != up
	p.up[server] = up
	if changed && up {
		p.since[server] = time.Now()
	}
	watchers, name := p.watchers, p.greeted[server].Name
	p.mu.Unlock()
	if changed {
		for _, f := range watchers {
			f(server, name, up)
		}
	}
	return changed
}

// ServerInfo is what is known about another server. It is zero for a server that has not completed a handshake.
type ServerInfo struct {
	Greeting
	Name  string    // in its latest handshake
	Up    bool      // it can be reached now
	Since time.Time // when it last became reachable
	Alive time.Time // when it last sent a liveness message
}

// PeerInfo returns what is known about a server.
func (p *Peers) PeerInfo(server uint64) ServerInfo {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.infoOf(server)
}

func (p *Peers) infoOf(server uint64) ServerInfo {
	return ServerInfo{p.extra[server], p.greeted[server].Name, p.up[server], p.since[server], p.alive[server]}
}

// KnownPeers returns the servers that have completed a handshake, whether or not they can be reached now.
func (p *Peers) KnownPeers() map[uint64]ServerInfo {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make(map[uint64]ServerInfo, len(p.extra))
	for id := range p.extra { // order: a map again
		all[id] = p.infoOf(id)
	}
	return all
}

// Handler returns the function that Handle has registered for a kind of frame, or nil.
func (p *Peers) Handler(kind peer.Kind) func(from uint64, payload []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.handlers[kind]
}

// PeerLinks describes the servers that can be reached now, in order of id.
func (p *Peers) PeerLinks() []PeerLink {
	var all []PeerLink
	for _, id := range p.PeerIDs() {
		l := PeerLink{Server: id, Name: p.PeerName(id)}
		p.mu.Lock()
		l.Route, l.Since = p.extra[id].Route, p.since[id]
		p.mu.Unlock()
		l.Configured = slices.Contains(p.Seeds(), l.Route)
		all = append(all, l)
	}
	return all
}

// StoragePeers returns the handshakes of the reachable servers that have JetStream.
func (p *Peers) StoragePeers() map[uint64]Greeting {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make(map[uint64]Greeting)
	for id, up := range p.up { // order: a map again
		if up {
			if g := p.extra[id]; !g.MessagesOnly {
				all[id] = g
			}
		}
	}
	return all
}

// Self describes this server.
func (p *Peers) Self() meta.Server {
	s := meta.Server{ID: p.host.ServerID(), Name: p.host.Options.Name}
	if p.host.Options.Route != nil {
		s.Route, s.Tags = p.advertised(), p.tags()
	}
	return s
}

// SetTags replaces this server's tags. The plan loop records them in the meta group.
func (p *Peers) SetTags(tags []string) { p.retagged.Store(&tags) }

func (p *Peers) tags() []string {
	if tags := p.retagged.Load(); tags != nil {
		return *tags
	}
	return p.host.Options.Route.Tags
}

// SetSeeds replaces the configured routes, which the address book then dials. A member stays connected without a route.
func (p *Peers) SetSeeds(seeds []string) { p.reseeded.Store(&seeds) }

// Seeds returns the configured routes, sorted and without duplicates.
func (p *Peers) Seeds() []string {
	if p.host.Options.Route == nil {
		return nil
	}
	all := slices.Clone(p.host.Options.Route.Seeds)
	if seeds := p.reseeded.Load(); seeds != nil {
		all = slices.Clone(*seeds)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// PeerLink is a server that can be reached.
type PeerLink struct {
	Server     uint64
	Name       string
	Route      string // host:port it wants to be reached at
	Configured bool   // that is one of the routes
	Since      time.Time
}

// PeerTraffic returns the traffic counters for each peer. It is empty on a standalone server.
func (p *Peers) PeerTraffic() map[uint64]peer.Traffic {
	if p.Transport == nil {
		return nil
	}
	return p.Transport.Traffic()
}

// Live reports whether a server is this one, or is connected and responding.
func (p *Peers) Live(server uint64) bool {
	return server == p.host.ServerID() || p.Responsive(server)
}
