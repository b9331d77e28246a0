package cluster

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
)

// peers are the other servers: how they are reached, and what they have said of themselves.
type peers struct {
	host      *host
	transport *peer.Transport // nil: this server has none
	ownHost   ownHost
	addresses *addressBook
	retagged  atomic.Pointer[[]string] // replaces Route.Tags, see SetTags
	hung      atomic.Bool              // the shards have made no progress for hungAfter liveness intervals

	mu       sync.Mutex
	greeted  map[uint64]peer.Hello
	extra    map[uint64]greeting
	up       map[uint64]bool
	since    map[uint64]time.Time // when up last became true
	alive    map[uint64]time.Time // when it last told that it lives
	handlers map[peer.Kind]func(from uint64, payload []byte) error
	others   map[string]json.RawMessage
	watchers []func(server uint64, name string, up bool)
}

func newPeers(h *host) *peers {
	p := &peers{
		host:    h,
		greeted: make(map[uint64]peer.Hello), extra: make(map[uint64]greeting), up: make(map[uint64]bool),
		since: make(map[uint64]time.Time), alive: make(map[uint64]time.Time),
		handlers: make(map[peer.Kind]func(uint64, []byte) error), others: make(map[string]json.RawMessage),
	}
	p.addresses = newAddressBook(p)
	return p
}

// Handle registers the handler of a kind of frame. It must be called before Start.
func (p *peers) Handle(kind peer.Kind, f func(from uint64, payload []byte) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handlers[kind] = f
}

// Tell puts a named value into what this server tells others when it meets them. It must be called
// before Start.
func (p *peers) Tell(name string, value any) {
	b, err := json.Marshal(value)
	if err != nil {
		panic(fmt.Sprintf("cluster: encode %s: %v", name, err)) // Callers give plain values.
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.others[name] = b
}

// Told gives what a server told under a name when it was met.
func (p *peers) Told(server uint64, name string) json.RawMessage {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.extra[server].Others[name]
}

// WatchPeers registers a function that is called when a server becomes reachable or ceases to be. It
// must be called before Start, must not block, and is called by several goroutines.
func (p *peers) WatchPeers(f func(server uint64, name string, up bool)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watchers = append(p.watchers, f)
}

// PeerIDs lists the servers that can be reached now, sorted.
func (p *peers) PeerIDs() []uint64 {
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
func (p *peers) PeerName(server uint64) string {
	if server == p.host.ServerID() {
		return p.host.opts.Name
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

// SendPeer queues a frame for another server; see peer.Transport.Send.
func (p *peers) SendPeer(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error {
	if p.transport == nil {
		return peer.ErrUnreachable
	}
	return p.transport.Send(server, lane, kind, build)
}

// sendBytes is for frames that may be lost, since they are repeated.
func (p *peers) sendBytes(server uint64, lane peer.Lane, kind peer.Kind, b []byte) {
	_ = p.SendPeer(server, lane, kind, func(dst []byte) []byte { return append(dst, b...) })
}

// AskPeer is SendPeer for what wants an answer.
func (p *peers) AskPeer(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error {
	if p.transport == nil {
		return peer.ErrUnreachable
	}
	return p.transport.Ask(server, lane, kind, build)
}

// reachable reports whether there is a connection to a server on every lane.
func (p *peers) reachable(server uint64) bool {
	return p.transport != nil && p.transport.Reachable(server)
}

// isUp reports whether a server is this one, or can be reached.
func (p *peers) isUp(server uint64) bool { return server == p.host.ServerID() || p.reachable(server) }

// unheardMax is how long a server may not tell that it lives before others are asked rather than it. A connection is
// taken for broken much later.
const unheardMax = 5 * replica.LivenessTicks * replica.TickInterval

// responsive reports whether a server can be reached and was heard of lately.
func (p *peers) responsive(server uint64) bool {
	if !p.reachable(server) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.alive[server]
	return last.Before(p.since[server]) || time.Since(last) < unheardMax // It tells so since it belongs to the cluster.
}

func (p *peers) setUp(server uint64, up bool) (changed bool) {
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
	greeting
	Name  string    // in its latest handshake
	Up    bool      // it can be reached now
	Since time.Time // when it last became reachable
	Alive time.Time // when it last sent a liveness message
}

// peer returns what is known about a server.
func (p *peers) peer(server uint64) ServerInfo {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.infoOf(server)
}

func (p *peers) infoOf(server uint64) ServerInfo {
	return ServerInfo{p.extra[server], p.greeted[server].Name, p.up[server], p.since[server], p.alive[server]}
}

// known returns the servers that have completed a handshake, whether or not they can be reached now.
func (p *peers) known() map[uint64]ServerInfo {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make(map[uint64]ServerInfo, len(p.extra))
	for id := range p.extra { // order: a map again
		all[id] = p.infoOf(id)
	}
	return all
}

// handler returns the function that Handle has registered for a kind of frame, or nil.
func (p *peers) handler(kind peer.Kind) func(from uint64, payload []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.handlers[kind]
}

// PeerLinks describes the servers that can be reached now, in order of id.
func (p *peers) PeerLinks() []PeerLink {
	var all []PeerLink
	for _, id := range p.PeerIDs() {
		l := PeerLink{Server: id, Name: p.PeerName(id)}
		p.mu.Lock()
		l.Route, l.Since = p.extra[id].Route, p.since[id]
		p.mu.Unlock()
		l.Configured = slices.Contains(p.host.opts.Route.Seeds, l.Route)
		all = append(all, l)
	}
	return all
}

// met gives the greetings of the servers with streams that can be reached now.
func (p *peers) met() map[uint64]greeting {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make(map[uint64]greeting)
	for id, up := range p.up { // order: a map again
		if up {
			if g := p.extra[id]; !g.MessagesOnly {
				all[id] = g
			}
		}
	}
	return all
}

// self describes this server.
func (p *peers) self() meta.Server {
	s := meta.Server{ID: p.host.ServerID(), Name: p.host.opts.Name}
	if p.host.opts.Route != nil {
		s.Route, s.Tags = p.advertised(), p.tags()
	}
	return s
}

// SetTags replaces this server's tags. The plan loop records them in the meta group.
func (p *peers) SetTags(tags []string) { p.retagged.Store(&tags) }

func (p *peers) tags() []string {
	if tags := p.retagged.Load(); tags != nil {
		return *tags
	}
	return p.host.opts.Route.Tags
}

// seeds lists the configured routes, sorted and each once.
func (p *peers) seeds() []string {
	if p.host.opts.Route == nil {
		return nil
	}
	all := slices.Clone(p.host.opts.Route.Seeds)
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
func (p *peers) PeerTraffic() map[uint64]peer.Traffic {
	if p.transport == nil {
		return nil
	}
	return p.transport.Traffic()
}

// live reports whether a server is this one, or is connected and responding.
func (p *peers) live(server uint64) bool {
	return server == p.host.ServerID() || p.responsive(server)
}
