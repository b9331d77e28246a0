package cluster

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// group is one Raft group as seen from this server: its local replica, if there is one, and the
// way to its leader. The meta group and every stream have one.
type group struct {
	c     *Cluster
	id    wal.GroupID
	route *forward.Route

	shard *replica.Shard
	rep   atomic.Pointer[replica.Replica]

	since host.Instant // when the local replica last saw a leader change

	stateless stateless
	pace      replica.Pace

	awaits    host.Instant // when the local replica was opened, or was last offered a snapshot
	receiving atomic.Int32 // snapshots that are arriving for it

	// stream is nil for the meta group.
	stream *Stream
}

// statelessFor is how long a member counts as log-only after it has last said so.
const statelessFor = 3 * time.Second

// stateless are the members that said a moment ago that they have no state: they cannot lead.
type stateless struct {
	sync.Mutex
	at map[uint64]time.Time
}

func (b *stateless) note(member uint64) {
	b.Lock()
	defer b.Unlock()
	if b.at == nil {
		b.at = make(map[uint64]time.Time)
	}
	b.at[member] = time.Now()
}

func (b *stateless) has(member uint64) bool {
	b.Lock()
	defer b.Unlock()
	return time.Since(b.at[member]) < statelessFor
}

func newGroup(c *Cluster, id wal.GroupID, shard *replica.Shard, s *Stream) *group {
	g := &group{c: c, id: id, shard: shard, stream: s}
	g.route = c.router.NewRoute(uint64(id), routed{g})
	return g
}

// leads reports whether the local replica leads.
func (g *group) leads() bool {
	r := g.rep.Load()
	return r != nil && r.Status().Leading
}

// leader is the server that leads, as far as is known here, or 0.
func (g *group) leader() uint64 { return g.route.Leader() }

// server finds where a member lives.
func (g *group) server(member uint64) uint64 {
	for _, m := range g.members() {
		if m.ID == member {
			return m.Server
		}
	}
	return 0
}

// name says which group this is, for people.
func (g *group) name() string {
	if g.stream == nil {
		return "the meta group"
	}
	return fmt.Sprintf("stream %s > %s", g.stream.key.Account, g.stream.key.Name)
}

// members lists the replicas that may speak for the group now.
func (g *group) members() []meta.Replica {
	if g.stream != nil {
		return g.stream.Assignment().Members()
	}
	return g.c.metaMembers()
}

// status is that of the local replica; empty if there is none any more.
func (g *group) status() replica.Status {
	if r := g.rep.Load(); r != nil {
		return r.Status()
	}
	return replica.Status{}
}

// groupOf finds the group that a replica is the local member of.
func groupOf(r *replica.Replica) *group {
	g, _ := r.Owner().(*group)
	return g
}

// seats are the members that are to be shown: of the meta group, no server that was removed.
func (g *group) seats() []meta.Replica {
	if g.stream != nil {
		return g.members()
	}
	var all []meta.Replica
	for _, s := range g.c.Meta().Servers() {
		all = append(all, meta.Replica{ID: s.Member, Server: s.ID})
	}
	return all
}

// logger returns the server's logger with fields that identify the group.
func (g *group) logger() *slog.Logger {
	if s := g.stream; s != nil {
		return g.c.opts.Logger.With("account", s.key.Account, "stream", s.key.Name)
	}
	return g.c.opts.Logger.With("group", "meta")
}

// report logs a failed maintenance step of the group. It ignores a nil error.
func (g *group) report(err error) {
	if err != nil {
		g.logger().Error("Maintenance failed", "error", err)
	}
}

// account is whose stream the group carries, "" if none.
func (g *group) account() string {
	if g.stream == nil {
		return ""
	}
	return g.stream.key.Account
}
