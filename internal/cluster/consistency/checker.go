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
	Every     time.Duration // between two digests of a group; 0: ten minutes, below 0: no checks
	WallClock func() int64  // by which commands are stamped
	Logger    *slog.Logger
	EndTrust  func() error // removes the operator's choice, see Open
}

// Checker checks the groups of one server.
type Checker struct {
	opts    Options
	servers Servers
	log     *wal.Log
	jobs    chan *checkJob
	asked   chan *Member // whose leaders want their history
	trusted atomic.Bool  // see Open

	// Run owns these.
	exchanged time.Time // when standings were last sent
	retold    time.Time // when the unchanged ones were, too

	mu      sync.RWMutex
	members map[wal.GroupID]*Member
}

// Member is this server's part in the checks of one group.
type Member struct {
	Group
	id        wal.GroupID
	checker   *Checker
	checking  checking
	standings standings
}

// New makes a checker without groups.
func New(o Options) *Checker {
	o.Every = cmp.Or(o.Every, checkEvery)
	return &Checker{
		opts: o, servers: o.Servers, members: make(map[wal.GroupID]*Member),
		jobs: make(chan *checkJob, checkQueue), asked: make(chan *Member, checkQueue),
	}
}

// Open comes before the first Add. trusted says that an operator has made this server's member of the meta group the reference.
func (c *Checker) Open(log *wal.Log, trusted bool) {
	c.log = log
	c.trusted.Store(trusted)
}

// Add has a group checked.
func (c *Checker) Add(id wal.GroupID, g Group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members[id] = &Member{Group: g, id: id, checker: c}
}

// Remove forgets a group.
func (c *Checker) Remove(id wal.GroupID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.members, id)
}

// Member finds a group that was added, or nil.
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
		case g := <-c.asked:
			c.tellHistory(g)
		}
	}
}

// tick begins the checks that are due.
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

func (g *Member) isMeta() bool { return g.Assignment() == nil }

func (g *Member) inMemory() bool {
	return !g.isMeta() && g.Assignment().Config.Storage == api.MemoryStorage
}

// server finds where a member lives, or 0.
func (g *Member) server(member uint64) uint64 {
	all := g.Members()
	if i := slices.IndexFunc(all, func(m meta.Replica) bool { return m.ID == member }); i >= 0 {
		return all[i].Server
	}
	return 0
}

// settled reports whether a group has several replicas, and is to keep them.
func (g *Member) settled() bool {
	if g.isMeta() {
		return len(g.Seats()) > 1
	}
	a := g.Assignment()
	return a.Plan == nil && len(a.Replicas) > 1
}

// Epoch is since when the members have had the log that they have now. What one said in another epoch is of another log: the
// only replica of a stream in memory begins another one, under the same id, whenever its server is started.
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
