package bootstrap

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/invariant"
)

const (
	// loneSteps is how long a server listens before it bootstraps alone. It may replace a seed that vanished without a
	// reset, and the members then dial again only when their old connections have been silent for five seconds.
	loneSteps = 30
	// seedSteps replaces loneSteps if an uninitialized server lists this one, as it does in a first start.
	seedSteps = 15
	// dialSteps is how long a server that called, or was heard of, may be out of reach before it is called at the
	// address that it tells. Mostly this server's own routes lead to it.
	dialSteps = 5
)

// Facts are what a server sees of others at a step.
type Facts struct {
	Routes Routes
	Peers  []Peer // all that were met, in any order
	Adrift bool   // this server had data and does not know any more who it was: it joins, and founds nothing

	Unprepared bool // the operator has not allowed a new cluster, so this server can only join one
}

// Routes are where the routes of this server lead.
type Routes struct {
	Others  []uint64 // who has answered there and keeps streams, without this server; each once
	Self    bool     // one of them leads back
	Missing []string // that nobody has answered
	Shared  []string // that lead to several servers

	// Assumed has the names at which one server answers while other addresses are silent, and Silent those addresses.
	Assumed map[string]uint64
	Silent  []string
}

// Peer is a server that was met.
type Peer struct {
	meta.Server
	Cluster uint64   // that it belongs to, 0: none, as far as it has said so
	Former  []uint64 // ids of clusters that went before that one
	Up      bool     // it can be sent to
}

// Effects are what is to be done after a step, in this order.
type Effects struct {
	Write   bool       // make Held durable, or its absence, before anything else here
	Send    []Envelope // what is lost is sent again
	Dial    []string   // keep connections to these addresses
	Join    uint64     // ask this member of a cluster to admit this server; 0: nobody
	Founded *Genesis   // this server is a member of the cluster
	Waiting string     // why it is not, in terms of the configuration
}

// Envelope is a message and whom it is for.
type Envelope struct {
	To      uint64
	Message Message
}

// Machine is a server that belongs to no cluster yet.
type Machine struct {
	self meta.Server
	draw func() uint64 // an id that nobody has

	held    *Genesis
	accepts map[uint64]bool // of held, if it is our own proposal
	founded bool            // the last thing that happens

	steps   int
	routed  int // consecutive steps in which all addresses of all routes were answered
	facts   Facts
	own     *Notice
	notices map[uint64]*Notice
	away    map[uint64]int // steps for which a server was out of reach
}

// New makes the machine of a server. held is what it had accepted in an earlier life, if anything.
func New(self meta.Server, held *Genesis, draw func() uint64) *Machine {
	return &Machine{
		self: self, draw: draw, held: held, own: &Notice{},
		accepts: make(map[uint64]bool), notices: make(map[uint64]*Notice), away: make(map[uint64]int),
	}
}

// Held is what this server has accepted, nil if nothing.
func (m *Machine) Held() *Genesis { return m.held }

func (m *Machine) peer(id uint64) *Peer {
	i := slices.IndexFunc(m.facts.Peers, func(p Peer) bool { return p.ID == id })
	if i < 0 {
		return nil
	}
	return &m.facts.Peers[i]
}

// about is what is known of a server.
func (m *Machine) about(id uint64) meta.Server {
	if id == m.self.ID {
		return m.self
	}
	if p := m.peer(id); p != nil {
		return p.Server
	}
	return meta.Server{ID: id}
}

// Step does what can be done now. It is to be called at a steady pace; self is this server as others should
// know it now.
func (m *Machine) Step(self meta.Server, f Facts) (e Effects) {
	if m.founded {
		return e
	}
	m.steps++
	m.see(self, f)
	for _, p := range m.facts.Peers {
		if p.Up && !f.Adrift {
			e.send(p.ID, Message{Step: StepNotice, Notice: m.own})
		}
	}
	e.Dial = m.strangers()
	if m.held != nil {
		m.keep(&e)
	}
	if m.held == nil {
		m.begin(&e)
	}
	return e
}

// see takes note of the facts.
func (m *Machine) see(self meta.Server, f Facts) {
	m.self, m.facts = self, f
	m.routed++
	if len(f.Routes.Missing) > 0 || len(f.Routes.Silent) > 0 {
		m.routed = 0 // While its own name does not lead to this server, the members cannot reach it either.
	}
	slices.SortFunc(m.facts.Peers, func(a, b Peer) int {
		if a.ID < b.ID {
			return -1
		}
		return 1
	})
	for id := range m.notices { // order: each is judged alone
		if p := m.peer(id); p == nil || !p.Up {
			delete(m.notices, id)
		}
	}
	m.own = m.notice()
}

// strangers are the addresses of servers that are known and have been out of reach for a while.
func (m *Machine) strangers() (dial []string) {
	known := m.reach(m.self.ID)
	for _, p := range m.facts.Peers {
		if !has(known, p.ID) {
			known = append(known, p.Server)
		}
	}
	for _, s := range known {
		if p := m.peer(s.ID); s.ID == m.self.ID || p != nil && p.Up {
			delete(m.away, s.ID)
			continue
		}
		if m.away[s.ID]++; m.away[s.ID] >= dialSteps && s.Route != "" {
			dial = append(dial, s.Route)
		}
	}
	return dial
}

// begin is for a server that holds no genesis: it joins, proposes, or waits.
func (m *Machine) begin(e *Effects) {
	if m.join(e) {
		return
	}
	if m.facts.Adrift {
		e.Waiting = "this server has lost its identity, so it does not bootstrap; waiting for an existing cluster to join"
		return
	}
	if m.facts.Unprepared {
		e.Waiting = "the data directory is empty, and no server of an existing cluster answers; mount the data volume or start the other servers. " +
			`To form a new, empty cluster instead, run "cleat server -c FILE --new-cluster" on every server`
		return
	}
	v := m.judge()
	if e.Waiting = v.why; v.founders == nil {
		return
	}
	for _, s := range v.founders {
		if n := m.view(s.ID); n != nil && n.Unprepared {
			e.Waiting = fmt.Sprintf(`server %q is not prepared for a new cluster; run "cleat server -c FILE --new-cluster" there`, s.Name)
			return
		}
	}
	if v.founders[0].ID != m.self.ID {
		return // That one proposes.
	}
	g := &Genesis{Cluster: m.draw(), Servers: v.founders}
	m.hold(g, e)
	m.propose(e)
}

// join asks for admission if there is a cluster, and reports whether there is.
func (m *Machine) join(e *Effects) bool {
	members := m.members()
	if len(members) == 0 {
		return false
	}
	var up []Peer
	for _, p := range members {
		if p.Up {
			up = append(up, p)
		}
	}
	switch {
	case slices.ContainsFunc(members, func(p Peer) bool { return p.Cluster != members[0].Cluster }):
		e.Waiting = "this server found several clusters with the same name and joins none of them: " + clusters(members) +
			"; make its cluster.routes, and the routes that list it, refer to a single cluster, then restart it"
	case len(up) == 0:
		e.Waiting = fmt.Sprintf("server %q belongs to a cluster and has connected, but is unreachable at %s: list it in cluster.routes, or set its cluster.advertise to an address that this server can reach",
			members[0].Name, members[0].Route)
	default:
		p := up[m.steps%len(up)] // One of them may not know the cluster's leader.
		e.Join, e.Waiting = p.ID, fmt.Sprintf("asking server %q to let this server join its cluster", p.Name)
	}
	return true
}

// members are the servers that belong to a cluster, but for those of clusters that have ended.
func (m *Machine) members() (all []Peer) {
	for _, p := range m.facts.Peers {
		if n := m.notices[p.ID]; n != nil && n.Cluster != 0 {
			p.Cluster = n.Cluster
		}
		if p.Cluster != 0 {
			all = append(all, p)
		}
	}
	var former []uint64
	for _, p := range all {
		former = append(former, p.Former...)
	}
	return slices.DeleteFunc(all, func(p Peer) bool { return slices.Contains(former, p.Cluster) })
}

func clusters(members []Peer) string {
	var all []string
	for _, p := range members {
		all = append(all, fmt.Sprintf("%q is in %016x", p.Name, p.Cluster))
	}
	return strings.Join(all, ", ")
}

// keep is for a server that holds a genesis: it reminds the others, or lets go of what cannot be any more.
func (m *Machine) keep(e *Effects) {
	g := m.held
	ours := g.proposer().ID == m.self.ID
	if ours && m.outdated(g) || !ours && m.dead(g) {
		m.hold(nil, e)
		return
	}
	e.Waiting = fmt.Sprintf("bootstrapping the cluster with %s", others(g, m.self.ID))
	if ours {
		m.propose(e)
		return
	}
	for _, s := range g.Servers { // The proposer may be gone, and another one know how it ended.
		if s.ID != m.self.ID {
			e.send(s.ID, Message{Step: StepAccept, Genesis: g})
		}
	}
}

func others(g *Genesis, self uint64) string {
	var names []string
	for _, s := range g.Servers {
		if s.ID != self {
			names = append(names, fmt.Sprintf("%q", s.Name))
		}
	}
	return strings.Join(names, ", ")
}

// outdated reports whether the proposer of a genesis takes it back: there is a cluster, or others are to found it. As long as
// somebody is missing it waits.
func (m *Machine) outdated(g *Genesis) bool {
	if members := m.members(); len(members) > 0 {
		return true
	}
	v := m.judge()
	return v.known && !slices.EqualFunc(v.founders, g.Servers, func(a, b meta.Server) bool { return a.ID == b.ID })
}

// dead reports whether a genesis that somebody else has proposed can never be, though he has not said so.
func (m *Machine) dead(g *Genesis) bool {
	for _, p := range m.members() {
		if p.Cluster != g.Cluster && g.Has(p.ID) {
			return true // It has not accepted this one, or let go of it.
		}
	}
	// A server with the proposer's name and another id has its place and not its disk. Before that was lost
	// the cluster may have been founded: then another founder knows.
	lost := g.proposer()
	if p := m.peer(lost.ID); p != nil && p.Up || !slices.ContainsFunc(m.facts.Peers, func(p Peer) bool { return p.Up && p.Name == lost.Name }) {
		return false
	}
	for _, s := range g.Servers[1:] {
		if s.ID == m.self.ID {
			continue
		}
		if p := m.peer(s.ID); p == nil || !p.Up || m.view(s.ID) == nil || m.view(s.ID).Cluster != 0 || p.Cluster != 0 {
			return false
		}
	}
	return true
}

// hold accepts a genesis, or lets go of the one that is held.
func (m *Machine) hold(g *Genesis, e *Effects) {
	invariant.Assert(g == nil || m.held == nil, "accepted two bootstrap proposals at a time")
	m.held, e.Write = g, true
	clear(m.accepts)
}

// propose sends out our own genesis, and founds the cluster if there is nobody else to ask.
func (m *Machine) propose(e *Effects) {
	for _, s := range m.held.Servers[1:] {
		e.send(s.ID, Message{Step: StepPropose, Genesis: m.held})
	}
	m.count(m.self.ID, e)
}

// count notes who has accepted our genesis. When all have, the cluster is founded.
func (m *Machine) count(from uint64, e *Effects) {
	m.accepts[from] = true
	for _, s := range m.held.Servers {
		if s.ID != m.self.ID && !m.accepts[s.ID] {
			return
		}
	}
	m.found(e)
}

func (m *Machine) found(e *Effects) { m.founded, e.Founded = true, m.held }

// Receive handles a message of another server.
func (m *Machine) Receive(from uint64, msg *Message) (e Effects) {
	if m.founded {
		return e // What is on the way here is answered when this server is a member.
	}
	if msg.Step == StepNotice {
		m.notices[from] = msg.Notice
		return e
	}
	g := msg.Genesis
	if !g.Has(m.self.ID) {
		return e
	}
	holds := m.held != nil && m.held.Cluster == g.Cluster
	proposer := g.proposer().ID
	switch {
	case msg.Step == StepPropose && from == proposer:
		if !holds && m.held == nil && m.acceptable(g) {
			m.hold(g, &e)
			holds = true
		}
		if holds {
			e.send(from, Message{Step: StepAccept, Genesis: g})
		}
	case msg.Step == StepAccept && proposer == m.self.ID:
		if holds {
			m.count(from, &e)
		} else {
			e.send(from, Message{Step: StepWithdraw, Genesis: g})
		}
	case msg.Step == StepWithdraw && from == proposer && holds:
		m.hold(nil, &e)
	case msg.Step == StepCommit && holds:
		m.found(&e)
	}
	return e
}

// acceptable is the invariant, see the package's comment.
func (m *Machine) acceptable(g *Genesis) bool {
	r := &m.facts.Routes
	return m.steps > 0 && !m.facts.Adrift && !m.facts.Unprepared && len(m.members()) == 0 && len(r.Missing) == 0 && len(r.Shared) == 0 &&
		!slices.ContainsFunc(r.Others, func(id uint64) bool { return !g.Has(id) })
}

func (e *Effects) send(to uint64, m Message) { e.Send = append(e.Send, Envelope{to, m}) }
