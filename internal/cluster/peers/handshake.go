package peers

import (
	"encoding/json"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// Greeting is the cluster's part of the handshake between two servers.
type Greeting struct {
	Cluster uint64   `json:"cluster"` // the cluster's id, or 0 if the server is uninitialized
	Seeds   []string `json:"seeds"`
	Route   string   `json:"route"`
	Tags    []string `json:"tags,omitempty"`
	// Former lists the cluster's ids before each recovery; see cluster.Recover.
	Former []uint64 `json:"former,omitempty"`
	// MessagesOnly is set by servers without streams.
	MessagesOnly bool `json:"messages_only,omitempty"`
	// Liveness is set by servers with streams, which expect heartbeats from their peers.
	Liveness bool `json:"beats,omitempty"`
	// Standings is set by servers with streams, which accept log position reports; see package consistency.
	Standings bool `json:"standings,omitempty"`
	// MetaFormat is how builds up to format 5 announce their format. It is only read, to refuse them.
	MetaFormat int `json:"meta_format,omitempty"`
	// MetaLatest is the format that the sender offers.
	MetaLatest int `json:"meta_latest,omitempty"`
	// MetaHeld is the format that it supports while it holds an earlier one. MetaLatest is then meta.FormatMin, because
	// released servers record that field for a server that joins.
	MetaHeld int `json:"meta_held,omitempty"`
	// Clock is the sender's wall time in Unix nanoseconds; see host.Clock.
	Clock int64 `json:"clock,omitempty"`
	// Others holds the values that higher-level packages announce to all peers, by name.
	Others map[string]json.RawMessage `json:"others,omitempty"`
}

// Hello returns this server's handshake data.
func (p *Peers) Hello() json.RawMessage {
	g := Greeting{
		Cluster: p.host.Identity().Cluster, Seeds: p.Seeds(), Route: p.advertised(), Tags: p.tags(),
		MessagesOnly: p.host.Options.MessagesOnly, Liveness: !p.host.Options.MessagesOnly,
		Standings: !p.host.Options.MessagesOnly, MetaLatest: meta.Format,
	}
	g.Clock = p.host.Options.WallClock()
	if p.host.Options.HoldFormat {
		g.MetaLatest, g.MetaHeld = meta.FormatMin, meta.Format
	}
	if m := p.host.Meta(); m != nil {
		g.Former = m.FormerIDs()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g.Others = p.others
	return host.EncodeJSON(g)
}

// AcceptPeer records the handshake of a server that is admitted.
func (p *Peers) AcceptPeer(from peer.Hello, g Greeting) {
	p.locate(&from, &g)
	p.host.Clock.ObserveHandshake(from.Server, g.Clock)
	p.note(from, g)
	p.addresses.note(from.Server, &g)
}

// note stores a handshake. It forgets any disconnected server with the same name that never became a member, because
// that is the same machine before it lost its disk.
func (p *Peers) note(from peer.Hello, g Greeting) {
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
