package consistency

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/wal"
)

// Replicas that have applied the same log hold the same, unless memory, a disk or this program is at
// fault, and nothing else would ever notice: each would go on with what it has. So they are compared now
// and then. The leader has a command applied that makes all hold on to their state at that place of the
// log; each makes the digest of it in the background and tells the leader. Who differs from a majority is
// lost, and replaced as any lost replica (see package repair); if there is no majority nobody can tell who is
// right, and the group stops (see divergence.go). The meta group is compared as streams are. Before any verdict the logs are
// compared too, for a replica with a history of its own must not be replaced (see forks.go).
//
//	leader: Compare in the log -> all: freeze, digest -> report -> leader: judge -> verdict
const (
	checkEvery = 10 * time.Minute
	checkShare = 20 // a digest may take at most this part of the time
	checkQueue = 8  // states held on to that wait for their digest
	checkStale = time.Minute
	checkPause = 3 // a digest pauses for this multiple of the time that it has worked
)

// checkJob is a state whose digest is to be made.
type checkJob struct {
	g      *Member
	member uint64
	frozen storage.Frozen
}

// checkReport is what a member tells the leader, and what the leader tells a member.
type checkReport struct {
	Group  uint64        `json:"group"`
	Member uint64        `json:"member"`
	Index  uint64        `json:"index"`
	Sum    string        `json:"sum"`
	Took   time.Duration `json:"took,omitempty"`
	Chosen bool          `json:"chosen,omitempty"` // somebody has chosen this one to be right, see divergence.go

	// See forks.go.
	HasHistory  bool     `json:"has_history,omitempty"`  // the member tells it on request; earlier versions do not
	WantHistory bool     `json:"want_history,omitempty"` // this is that request
	History     *history `json:"history,omitempty"`
	ForkAt      uint64   `json:"fork_at,omitempty"` // a notice: Member has another history than the receiver at this log entry

	// Of a verdict: the member is to stop, and why; it is lost if it alone is at fault.
	Why   string `json:"why,omitempty"`
	Lost  bool   `json:"lost,omitempty"`
	Apart bool   `json:"apart,omitempty"` // the histories differ
}

// checking is the state of the digest check of one group. Run owns what mu does not guard.
type checking struct {
	next    time.Time
	claimed time.Time // when the lead was last asked for

	mu      sync.Mutex
	took    time.Duration          // the longest digest of the last comparison
	equal   uint64                 // log entry at which all were found equal
	mine    checkReport            // what this server reported last
	reports map[uint64]checkReport // by member, where this server leads
}

// check has the replicas of a group compared where this server leads it, if it is time. Of one that
// has not changed since they were found equal, nothing is read again: Scrub does that.
func (g *Member) check(now time.Time) {
	every, r := g.checker.opts.Every, g.Replica()
	if r != nil && g.checker.trusts(g) {
		every = g.claim(r)
	}
	if every <= 0 || r == nil || !r.Status().Leading || !g.settled() {
		g.checking.next = time.Time{}
		return
	}
	g.checking.mu.Lock()
	took, equal := g.checking.took, g.checking.equal
	g.checking.mu.Unlock()
	switch {
	case g.checking.next.IsZero():
		g.checking.next = now.Add(offset(g.id, every)) // Not all groups of a server at once.
		return
	case now.Before(g.checking.next):
		return
	}
	g.checking.next = now.Add(max(every, checkShare*took))
	if r.Status().Applied == equal || !g.allCheck() {
		return
	}
	command := meta.Encode(meta.KindCompare, &meta.Compare{})
	if !g.isMeta() {
		command = stream.EncodeCompare()
	}
	_ = r.Propose(command, unawaited{}) // The next time will do.
}

type unawaited struct{}

func (unawaited) Done(any, error) {}

// offset spreads the first comparisons of streams.
func offset(g wal.GroupID, every time.Duration) time.Duration {
	h := fnv.New32a()
	fmt.Fprint(h, g)
	return every/2 + time.Duration(h.Sum32())%(every/2+1)
}

// allCheck reports whether the servers of all members can be reached, and know the command.
func (g *Member) allCheck() bool {
	return !slices.ContainsFunc(g.Seats(), func(m meta.Replica) bool {
		other := g.checker.servers.Peer(m.Server)
		knows := other.ChecksStreams
		if g.isMeta() {
			knows = other.ChecksMeta
		}
		return m.Server != g.checker.servers.ServerID() && !knows
	})
}

// EqualAt is the last log entry at which this server, as the leader, found all replicas equal.
func (g *Member) EqualAt() uint64 {
	g.checking.mu.Lock()
	defer g.checking.mu.Unlock()
	return g.checking.equal
}

// Applied queues the state that a Compare command made the local machine hold on to. It runs on the
// replica's owner.
func (c *Checker) Applied(r *replica.Replica) {
	m, ok := r.Machine().(interface{ TakeFrozen() storage.Held })
	if !ok {
		return // It is log-only.
	}
	f := m.TakeFrozen()
	if f.Frozen == nil {
		return
	}
	job := &checkJob{g: c.Member(r.Group()), member: r.ID(), frozen: f.Frozen}
	if job.g != nil && time.Duration(c.opts.WallClock()-f.Stamp) < checkStale { // Else it comes from the log of an earlier life.
		select {
		case c.jobs <- job:
			return
		default: // Too much to do: this replica is left out this time.
		}
	}
	f.Release()
}

// digestLoop makes digests until ctx is done.
func (c *Checker) digestLoop(ctx context.Context) {
	defer c.Drain()
	for {
		select {
		case <-ctx.Done():
			return
		case job := <-c.jobs:
			c.work(ctx, job)
		}
	}
}

// Drain lets go of what waits. Call it when no replica runs any more.
func (c *Checker) Drain() {
	for {
		select {
		case job := <-c.jobs:
			job.frozen.Release()
		default:
			return
		}
	}
}

var errCheckStopped = errors.New("consistency: the comparison was given up")

// work makes one digest, a little at a time, and tells the leader.
func (c *Checker) work(ctx context.Context, job *checkJob) {
	g, began := job.g, time.Now()
	last := began
	d, err := storage.DigestOf(job.frozen, func() error {
		if r := g.Replica(); r == nil || r.ID() != job.member {
			return errCheckStopped
		}
		select {
		case <-ctx.Done():
			return errCheckStopped
		case <-time.After(checkPause * time.Since(last)):
		}
		last = time.Now()
		return nil
	})
	job.frozen.Release()
	if err != nil {
		if !errors.Is(err, errCheckStopped) { // Damage is found by those who look for it.
			c.opts.Logger.Debug(fmt.Sprintf("compare %s: %v", g.Name(), err))
		}
		return
	}
	mine := checkReport{
		Group: uint64(g.id), Member: job.member, Index: d.At.Index, Sum: hex.EncodeToString(d.Sum[:]), Took: time.Since(began),
		Chosen: c.trusts(g), HasHistory: true,
	}
	g.checking.mu.Lock()
	g.checking.mine = mine
	g.checking.mu.Unlock()
	c.tell(g.Leader(), &mine)
}

// tell sends a report or a verdict to a server, which may be this one.
func (c *Checker) tell(server uint64, m *checkReport) {
	if server == c.servers.ServerID() {
		c.heard(server, m)
		return
	}
	b, err := json.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("consistency: encode report: %v", err)) // Our own type, always encodable.
	}
	c.servers.SendReport(server, b)
}

// ReceiveReport takes what another server has given to Servers.SendReport.
func (c *Checker) ReceiveReport(from uint64, payload []byte) error {
	m := &checkReport{}
	if err := json.Unmarshal(payload, m); err != nil {
		return err
	}
	c.heard(from, m)
	return nil
}

func (c *Checker) heard(from uint64, m *checkReport) {
	g := c.Member(wal.GroupID(m.Group))
	if g == nil {
		return
	}
	switch {
	case m.Why != "":
		c.obey(g, from, m)
	case m.ForkAt != 0:
		g.noteFork(m.Member, m.ForkAt)
	case m.WantHistory:
		select {
		case c.asked <- g:
		default: // The next comparison asks again.
		}
	case g.server(m.Member) == from:
		c.judge(g, m)
	}
}

// judge takes a member's report, where the group is led.
func (c *Checker) judge(g *Member, m *checkReport) {
	r := g.Replica()
	if r == nil || !r.Status().Leading {
		return
	}
	conf := r.Status().Conf
	if len(conf.GetVotersOutgoing()) > 0 {
		return // The next time.
	}
	members := append(slices.Clone(conf.GetVoters()), conf.GetLearners()...)
	sums, took, chosen := c.gather(g, m, members)
	if sums == nil || chosen != 0 && chosen != r.ID() {
		return // Of the past; or that is for the chosen one to judge, which is about to lead.
	}
	lost, undecided := minority(sums, conf.GetVoters())
	unlikeWhom := "a majority of the replicas hold"
	if chosen != 0 {
		lost, undecided = unlike(sums, chosen, len(members)), false
		unlikeWhom = "the replica holds that was chosen to be right"
	}
	if len(sums) == len(members) && len(lost) == 0 && !undecided {
		g.checking.mu.Lock()
		g.checking.took, g.checking.equal = took, m.Index
		g.checking.mu.Unlock()
		c.served(g)
	}
	if len(lost) == 0 && !undecided {
		return
	}
	histories, complete := c.histories(g, m.Index, sums)
	if !complete {
		return
	}
	if undecided {
		c.stopAll(g, m.Index, sums, histories)
	}
	for _, id := range lost {
		v := &checkReport{
			Group: m.Group, Member: id, Index: m.Index, Sum: sums[id], Lost: true,
			Why: fmt.Sprintf("what it holds at log entry %d is not what %s", m.Index, unlikeWhom),
		}
		if p := forkOf(id, histories); p.index != 0 {
			g.amendVerdict(v, &p)
			for _, other := range p.from {
				c.tell(g.server(other), &checkReport{Group: m.Group, Member: id, ForkAt: p.index})
			}
		}
		c.tell(g.server(id), v)
	}
}

// gather puts a report to the others of its log entry, and gives what these members hold there, as far as they
// have told, the longest that it took, and which of them was chosen to be right. A report of the past gives nothing.
func (c *Checker) gather(g *Member, m *checkReport, members []uint64) (sums map[uint64]string, took time.Duration, chosen uint64) {
	g.checking.mu.Lock()
	defer g.checking.mu.Unlock()
	all := g.checking.reports
	for _, old := range all { // order: all are of one index
		if old.Index > m.Index {
			return nil, 0, 0
		}
		if old.Index < m.Index {
			all = nil
			break
		}
	}
	if all == nil {
		all = make(map[uint64]checkReport)
		g.checking.reports = all
	}
	all[m.Member] = *m
	sums = make(map[uint64]string)
	for id, other := range all { // order: a map again, and the longest
		if slices.Contains(members, id) {
			sums[id] = other.Sum
			took = max(took, other.Took)
			if other.Chosen {
				chosen = id
			}
		}
	}
	return sums, took, chosen
}

// minority returns the members that differ from a majority of the voters, and whether there can be none although
// all voters have been heard. Members that do not vote have no say.
func minority(sums map[uint64]string, voters []uint64) (lost []uint64, undecided bool) {
	count, heard := make(map[string]int), 0
	for _, id := range voters {
		if sum, ok := sums[id]; ok {
			count[sum]++
			heard++
		}
	}
	for right, n := range count { // order: at most one is a majority
		if n > len(voters)/2 {
			return others(sums, right), false
		}
	}
	return nil, heard == len(voters) && len(count) > 1
}

// others lists the members that hold something else, in order.
func others(sums map[uint64]string, right string) (ids []uint64) {
	for id, sum := range sums { // order: sorted below
		if sum != right {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// obey stops the local replica if the verdict is about what it told.
func (c *Checker) obey(g *Member, from uint64, m *checkReport) {
	r := g.Replica()
	g.checking.mu.Lock()
	mine := g.checking.mine
	g.checking.mu.Unlock()
	if r == nil || r.ID() != m.Member || mine.Member != m.Member || mine.Index != m.Index || mine.Sum != m.Sum || g.Leader() != from {
		return
	}
	if p := g.knownFork(m.Member); m.Lost && p.index != 0 { // A leader of an earlier version compares no histories.
		g.amendVerdict(m, &p)
	}
	var err error = Undecided{errors.New(m.Why)}
	if m.Lost {
		err = fmt.Errorf("%w: %s", replica.ErrLost, m.Why)
	} else if m.Apart || !g.inMemory() { // A restart takes away what differs in memory, but not the log.
		g.Diverged(m.Member, err)
	}
	g.Call(func() { r.Fail(err) })
}
