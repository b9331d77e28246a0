package meta

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
)

// auxServer + the id in hex: JSON of Server.
const auxServer = "server/"

// Server is one server of the cluster as the meta group knows it. It is never modified: a change
// makes a new one.
type Server struct {
	ID     uint64   `json:"id"`     // drawn with its data directory; an empty disk is a new server
	Member uint64   `json:"member"` // its raft id in the meta group
	Name   string   `json:"name"`
	Route  string   `json:"route"` // host:port where it listens for other servers
	Tags   []string `json:"tags,omitempty"`
	Joined int64    `json:"joined"` // Unix nanoseconds

	// Format is what the server understands, see the constant; 0: no more than 3. It is recorded only when all servers know of it.
	Format int `json:"format,omitempty"`

	// Removed is set when the server is no longer a member. The record stays, so that the server is recognized.
	Removed bool `json:"removed,omitempty"`
	// Replaced is set with Removed if a successor took the server's name. Such a server may be readmitted; see Return.
	Replaced bool `json:"replaced,omitempty"`
	// Abandoned lists the groups of streams that were deleted while they had no quorum without this server. If the
	// server returns, it quarantines their replicas instead of deleting them.
	Abandoned []uint64 `json:"abandoned,omitempty"`
}

// serverTable holds the records of all servers by id, and the rules for changing them. The machine's lock guards it.
type serverTable map[uint64]*Server

// JoinServer adds a server, or updates the record of a member. A new server replaces the member that has its name. From
// FormatIdentity on, a member cannot take another member's name, and keeps its own instead.
type JoinServer struct {
	Server Server `json:"server"`
	// Lost is the member that the server was if it has lost what it held as that: it gets another id.
	Lost uint64 `json:"lost,omitempty"`
	// Prior makes the command conditional: it changes nothing unless Machine.Prior still gives this record. Commands can be delayed
	// and repeated, and must not undo what was decided since they were made.
	Prior *Server `json:"prior,omitempty"`
	// Guard applies to the removal of the member that a new server replaces. It is ignored below FormatIdentity.
	Guard *RemovalGuard `json:"guard,omitempty"`
}

// serverView is an immutable copy of the serverTable. The goroutines that read peer connections use it, and must not
// wait for the machine's lock while one account's large command is applied.
type serverView struct {
	byID   serverTable
	sorted []*Server // by name
	floor  int
}

// publish makes the table visible to readers that take no lock. It runs before the same command's streams become visible
// (see streamView), so a reader never finds a stream on an unknown server. The caller holds the machine's write lock.
func (t serverTable) publish(view *atomic.Pointer[serverView]) {
	if v := view.Load(); v != nil && maps.Equal(v.byID, t) {
		return
	}
	sorted := slices.SortedFunc(maps.Values(t), func(a, b *Server) int { // order: sorted
		return cmp.Or(strings.Compare(a.Name, b.Name), cmp.Compare(a.Joined, b.Joined))
	})
	view.Store(&serverView{byID: maps.Clone(t), sorted: sorted, floor: t.floor()})
}

// Server returns a server by id, or nil.
func (m *Machine) Server(id uint64) *Server { return m.servers.Load().byID[id] }

// Servers returns all servers that were not removed, sorted by name.
func (m *Machine) Servers() []*Server {
	return slices.DeleteFunc(m.AllServers(), func(s *Server) bool { return s.Removed })
}

// AllServers is like Servers, but includes the removed ones.
func (m *Machine) AllServers() []*Server { return slices.Clone(m.servers.Load().sorted) }

// Prior is the record that a JoinServer for s would supersede: its own, else that of the server that has or last had its name, else an empty one.
func (m *Machine) Prior(s *Server) *Server {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.servers.prior(s)
}

func (t serverTable) prior(s *Server) *Server {
	if own := t[s.ID]; own != nil {
		return own
	}
	var last *Server
	for _, other := range t { // order: one that is not removed, then the highest member id
		if other.Name == s.Name && (last == nil || last.Removed && !other.Removed || last.Removed == other.Removed && other.Member > last.Member) {
			last = other
		}
	}
	return cmp.Or(last, &Server{})
}

// outdated reports whether the condition of a command fails. A server that ignores conditions may have joined since the command
// was made; then all ignore them.
func (t serverTable) outdated(c *JoinServer) bool {
	for _, s := range t { // order: any
		if !s.Removed && s.Format < FormatPrior {
			return false
		}
	}
	return c.Prior != nil && !sameServer(c.Prior, t.prior(&c.Server))
}

func (m *Machine) join(tx storage.Tx, c *JoinServer) *Result {
	s, floor := c.Server, m.mu.servers.floor()
	if old := m.mu.servers[s.ID]; old != nil {
		if old.Removed {
			return &Result{Err: api.ErrServerNotMember}
		}
		if m.mu.servers.outdated(c) {
			return &Result{Server: old}
		}
		s.Member, s.Joined, s.Abandoned, s.Format = old.Member, old.Joined, old.Abandoned, max(s.Format, floor)
		if floor > 0 && len(m.mu.servers.named(s.Name)) > 0 && !planted.NameTaken.On() {
			s.Name = old.Name
		}
		if c.Lost != 0 && c.Lost == old.Member {
			s.Member = m.issue(tx)
		}
		if !sameServer(old, &s) {
			m.mu.servers.put(tx, &s)
		}
		return &Result{Server: m.mu.servers[s.ID]}
	}
	if m.mu.servers.outdated(c) || s.Format < floor {
		return &Result{Err: api.ErrUnavailable} // If the server lives, it asks again.
	}
	if floor == 0 || planted.NameTaken.On() {
		for _, old := range m.mu.servers.named(s.Name) {
			m.retire(tx, old.ID, nil, false)
		}
	} else if err := m.vacate(tx, s.Name, c.Guard); err != nil {
		return &Result{Err: err}
	}
	s.Member, s.Joined, s.Removed = m.issue(tx), m.time(), false
	m.mu.servers.put(tx, &s)
	return &Result{Server: &s, Created: true}
}

func sameServer(a, b *Server) bool {
	return a.Member == b.Member && a.Name == b.Name && a.Route == b.Route && a.Format == b.Format && slices.Equal(a.Tags, b.Tags)
}

// put stores a server.
func (t serverTable) put(tx storage.Tx, s *Server) {
	b, err := json.Marshal(s)
	if err != nil {
		panic(fmt.Sprintf("meta: encode server: %v", err)) // Our own type, always encodable.
	}
	tx.SetAux(fmt.Sprintf("%s%016x", auxServer, s.ID), b)
	t[s.ID] = s
}

// VotersMax is how many servers vote in the meta group. The others are learners.
const VotersMax = 5
