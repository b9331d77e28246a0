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

// greeting is what servers of a cluster tell each other beyond their names.
type greeting struct {
	Cluster uint64   `json:"cluster"` // id; 0: blank
	Seeds   []string `json:"seeds"`
	Route   string   `json:"route"`
	Tags    []string `json:"tags,omitempty"`
	// Former are the ids of clusters that this one was, see Recover.
	Former []uint64 `json:"former,omitempty"`
	// MessagesOnly is set by servers without streams.
	MessagesOnly bool `json:"messages_only,omitempty"`
	// Liveness is set by servers that want to be told that others live.
	Liveness bool `json:"beats,omitempty"`
	// Commands is set by servers that take commands in order; see forwarder.
	Commands bool `json:"commands,omitempty"`
	// Compares is set by servers that know the command for it; see package consistency.
	Compares bool `json:"compares,omitempty"`
	// Standings is set by servers that want to be told where the members of groups stand; see package consistency.
	Standings bool `json:"standings,omitempty"`
	// MetaFormat is the format that its meta machine writes, see meta.Format; 0: it does not know the command to compare.
	MetaFormat int `json:"meta_format,omitempty"`
	// MetaLatest is its format if that is above meta.FormatBase. MetaFormat stays there, since servers of that format test it for equality.
	MetaLatest int `json:"meta_latest,omitempty"`
	// MetaHeld is the format that it supports while it holds an earlier one. MetaLatest is then meta.FormatHeld, because
	// released servers record that field for a server that joins.
	MetaHeld int `json:"meta_held,omitempty"`
	// Clock is its wall time in Unix nanoseconds; see clusterClock.
	Clock int64 `json:"clock,omitempty"`
	// Notices is set by servers that tell whom their routes lead to; see package bootstrap. The others found a cluster only
	// with servers that have the same Seeds.
	Notices bool `json:"notices,omitempty"`
	// Others is what packages above want all servers to know.
	Others map[string]json.RawMessage `json:"others,omitempty"`
}

// peers are the other servers: how they are reached, and what they have said of themselves.
type peers struct {
	host      *host
	transport *peer.Transport // nil: this server has none
	ownHost   ownHost
	newcomers newcomers
	addresses *addressBook
	full      *fullDisks
	retagged  atomic.Pointer[[]string] // replaces Route.Tags, see SetTags
	abandoned atomic.Bool              // see abandonSecondCluster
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
	p.addresses, p.full = newAddressBook(p), newFullDisks(p)
	return p
}

// ServerID is this server's id.
func (p *peers) ServerID() uint64 { return p.host.id.server }

// Clustered reports whether this server is meant to have peers.
func (p *peers) Clustered() bool { return p.host.opts.Route != nil }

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
	if server == p.host.id.server {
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
	return p.send(server, lane, kind, build)
}

func (p *peers) send(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error {
	if p.transport == nil {
		return peer.ErrUnreachable
	}
	return p.transport.Send(server, lane, kind, build)
}

// sendBytes is for frames that may be lost, since they are repeated.
func (p *peers) sendBytes(server uint64, lane peer.Lane, kind peer.Kind, b []byte) {
	_ = p.send(server, lane, kind, func(dst []byte) []byte { return append(dst, b...) })
}

// AskPeer is SendPeer for what wants an answer.
func (p *peers) AskPeer(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error {
	if p.transport == nil {
		return peer.ErrUnreachable
	}
	return p.transport.Ask(server, lane, kind, build)
}

func (p *peers) reachable(server uint64) bool {
	return p.transport != nil && p.transport.Reachable(server)
}

// isUp reports whether a server is this one, or can be reached.
func (p *peers) isUp(server uint64) bool { return server == p.host.id.server || p.reachable(server) }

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

// note keeps a greeting. It forgets a disconnected server of the same name that never became a member, because that one
// has lost its disk.
func (p *peers) note(from peer.Hello, g greeting) {
	m := p.host.Meta()
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, old := range p.greeted { // order: each is judged alone
		if id != from.Server && old.Name == from.Name && !p.up[id] && (m == nil || m.Server(id) == nil) {
			delete(p.greeted, id)
			delete(p.extra, id)
		}
	}
	p.greeted[from.Server], p.extra[from.Server] = from, g
}

// sendsNotices reports whether a server understands those of package bootstrap.
func (p *peers) sendsNotices(server uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.extra[server].Notices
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

// newcomers are members of the meta group that this server learned of from themselves, because what it knows
// of the group is older than they are. Among them may be the leader, and without admitting that it would
// never learn of them otherwise.
type newcomers struct {
	mu   sync.Mutex
	home map[uint64]uint64 // server, by member
}

// newcomersMax bounds the book; there are as many as servers joined while this one was away.
const newcomersMax = 256

// admit reports whether a member that is not known may live on a server. Ids are issued in order and never again,
// so one that is lower than any known is of the past.
func (n *newcomers) admit(m *meta.Machine, member, server uint64) bool {
	for _, s := range m.AllServers() {
		if member <= s.Member {
			return false
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.home) >= newcomersMax {
		n.home = nil
	}
	if n.home == nil {
		n.home = make(map[uint64]uint64)
	}
	if _, known := n.home[member]; !known {
		n.home[member] = server
	}
	return n.home[member] == server
}

// list returns those that the meta group, as known here, does not have.
func (n *newcomers) list() (all []meta.Replica) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for member, server := range n.home { // order: looked up by id
		all = append(all, meta.Replica{ID: member, Server: server})
	}
	return all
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

// agreeOnMeta reports whether the meta machines of all servers had reached meta.FormatBase when they were last heard of.
func (p *peers) agreeOnMeta() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !slices.ContainsFunc(p.host.Meta().Servers(), func(s *meta.Server) bool {
		return s.ID != p.host.id.server && p.extra[s.ID].MetaFormat != meta.FormatBase
	})
}

// lacks reports whether a server was of a version without a format when it was last heard of.
func (p *peers) lacks(server uint64, format int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	g, ok := p.extra[server]
	return ok && g.format() < format
}

func (g *greeting) format() int { return max(g.MetaFormat, g.MetaLatest, g.MetaHeld) }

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
	s := meta.Server{ID: p.host.id.server, Name: p.host.opts.Name}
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
