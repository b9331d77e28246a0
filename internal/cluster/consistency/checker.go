package consistency

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/wal"
)

// Options configure a Checker.
type Options struct {
	Servers   Servers
	Every     time.Duration // interval between digests of a group; 0 means ten minutes, negative disables the checks
	WallClock func() int64  // the clock that timestamps commands
	Logger    *slog.Logger
	EndTrust  func() error // removes the operator's choice of a trusted replica; see Open
}

// Checker checks the groups of one server.
type Checker struct {
	opts            Options
	servers         Servers
	log             *wal.Log
	jobs            chan *checkJob
	historyRequests chan *Member // members whose leaders have requested their history
	trusted         atomic.Bool  // see Open

	// Run owns these.
	exchanged time.Time // when positions were last sent
	resent    time.Time // when unchanged positions were last sent too
	moved     int       // groups whose applied index has changed in this exchange
	summed    uint64    // entries per checksum in this exchange

	mu      sync.RWMutex
	members map[wal.GroupID]*Member
}

// Member holds this server's check state for one group.
type Member struct {
	Group
	id        wal.GroupID
	checker   *Checker
	digests   digestState
	positions positions
}

// New returns a checker with no groups.
func New(o Options) *Checker {
	o.Every = cmp.Or(o.Every, checkEvery)
	return &Checker{
		opts: o, servers: o.Servers, members: make(map[wal.GroupID]*Member),
		jobs: make(chan *checkJob, checkQueue), historyRequests: make(chan *Member, checkQueue),
	}
}

// Open gives the checker the Raft log. It must be called before the first Add. The caller sets trusted if the meta
// group's replicas have diverged and an operator has chosen this server's replica as the correct one.
func (c *Checker) Open(log *wal.Log, trusted bool) {
	c.log = log
	c.trusted.Store(trusted)
}

// Add starts checking a group.
func (c *Checker) Add(id wal.GroupID, g Group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members[id] = &Member{Group: g, id: id, checker: c}
}

// Remove stops checking a group.
func (c *Checker) Remove(id wal.GroupID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.members, id)
}

// Member returns the state of an added group, or nil.
func (c *Checker) Member(id wal.GroupID) *Member {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.members[id]
}

// Run checks until ctx is done.
func (c *Checker) Run(ctx context.Context) {
	var digests sync.WaitGroup
	defer digests.Wait()
	digests.Go(func() { c.digestLoop(ctx) })
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			c.tick(time.Now())
		case g := <-c.historyRequests:
			c.sendHistory(g)
		}
	}
}

// tick starts the checks that are due.
func (c *Checker) tick(now time.Time) {
	c.mu.RLock()
	all := slices.Collect(maps.Values(c.members)) // order: each is checked alone
	c.mu.RUnlock()
	for _, g := range all {
		g.check(now)
	}
	c.exchange(now, all)
}

func (g *Member) serverName(member uint64) string {
	return g.checker.servers.PeerName(g.server(member))
}

// logger returns the checker's logger with fields that identify the group.
func (g *Member) logger() *slog.Logger {
	if a := g.Assignment(); a != nil {
		return g.checker.opts.Logger.With("account", a.Account, "stream", a.Config.Name)
	}
	return g.checker.opts.Logger.With("group", "meta")
}

func (g *Member) isMeta() bool { return g.Assignment() == nil }

func (g *Member) inMemory() bool {
	return !g.isMeta() && g.Assignment().Config.Storage == api.MemoryStorage
}

// server returns the server that hosts a member, or 0.
func (g *Member) server(member uint64) uint64 {
	all := g.Members()
	if i := slices.IndexFunc(all, func(m meta.Replica) bool { return m.ID == member }); i >= 0 {
		return all[i].Server
	}
	return 0
}

// settled reports whether the group has several replicas and no membership change is planned.
func (g *Member) settled() bool {
	if g.isMeta() {
		return len(g.Seats()) > 1
	}
	a := g.Assignment()
	return a.Plan == nil && len(a.Replicas) > 1
}

// Epoch identifies the group's current log; reports from another epoch describe a different log. For example, the only
// replica of an in-memory stream starts a new log under the same id whenever its server restarts.
func (g *Member) Epoch() uint64 {
	if g.isMeta() {
		return 0
	}
	a := g.Assignment()
	if g.inMemory() {
		return a.Epoch
	}
	return a.Reformed
}
