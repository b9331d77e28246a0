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
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

// Replicas that have applied the same log have the same state, unless memory, a disk or this program is faulty. Raft
// would never notice such a fault, so the replicas are compared periodically. The leader commits a command that makes
// every replica freeze its state at that log index. Each computes a digest in the background and reports it to the
// leader.
//
// A replica that differs from the majority is marked lost and replaced (see package repair). Without a majority the
// correct state is unknown, and the group stops (see divergence.go). The meta group is compared in the same way. The logs
// are compared before any verdict, because a replica with a forked history must not be replaced (see forks.go).
//
//	leader: Compare in the log -> all: freeze, digest -> report -> leader: evaluate -> verdict
const (
	checkEvery = 10 * time.Minute
	checkShare = 20 // digests may take at most 1/checkShare of the time
	checkQueue = 8  // frozen states waiting for their digest
	checkStale = time.Minute
	checkPause = 3 // a digest pauses for this multiple of the time it has worked
)

// checkJob is a frozen state waiting for its digest.
type checkJob struct {
	g      *Member
	member uint64
	frozen storage.Frozen
}

// checkReport is a message of the digest check. A member sends one to report its digest. The leader sends one to
// request a member's log history, to report a fork, or to tell a member to stop (a verdict).
type checkReport struct {
	Group  uint64        `json:"group"`
	Member uint64        `json:"member"`
	Index  uint64        `json:"index"`
	Sum    string        `json:"sum"`
	Took   time.Duration `json:"took,omitempty"`
	Chosen bool          `json:"chosen,omitempty"` // an operator has chosen this replica as the reference; see divergence.go

	// See forks.go.
	HasHistory  bool     `json:"has_history,omitempty"`  // the member sends its history on request; earlier versions do not
	WantHistory bool     `json:"want_history,omitempty"` // requests the history
	History     *history `json:"history,omitempty"`
	ForkAt      uint64   `json:"fork_at,omitempty"` // notice that Member's history differs from the receiver's at this index

	// These fields carry the leader's verdict, which tells the member to stop.
	Why    string `json:"why,omitempty"`   // the reason, for the operator
	Lost   bool   `json:"lost,omitempty"`  // only this member is faulty, so its replica counts as lost
	Forked bool   `json:"apart,omitempty"` // the histories differ
}

// digestState is the state of one group's digest check. Only the Checker.Run goroutine uses the fields above mu.
type digestState struct {
	next    time.Time
	claimed time.Time // when leadership was last requested

	mu      sync.Mutex
	took    time.Duration          // the longest digest of the last comparison
	equal   uint64                 // log index at which all replicas last matched
	mine    checkReport            // this server's last report
	reports map[uint64]checkReport // by member; only on the leader
}

// check starts a digest comparison if this server leads the group and a comparison is due. It skips a group that has
// not changed since its replicas last matched, because the background scrubber already verifies idle data.
func (g *Member) check(now time.Time) {
	every, r := g.checker.opts.Every, g.Replica()
	if r != nil && g.checker.trusts(g) {
		every = g.claim(r)
	}
	if every <= 0 || r == nil || !r.Status().Leading || !g.settled() {
		g.digests.next = time.Time{}
		return
	}
	g.digests.mu.Lock()
	took, equal := g.digests.took, g.digests.equal
	g.digests.mu.Unlock()
	switch {
	case g.digests.next.IsZero():
		g.digests.next = now.Add(offset(g.id, every)) // Stagger the groups of a server.
		return
	case now.Before(g.digests.next):
		return
	}
	g.digests.next = now.Add(max(every, checkShare*took))
	if r.Status().Applied == equal || !g.allReachable() {
		return
	}
	command := meta.Encode(meta.KindCompare, &meta.Compare{})
	if !g.isMeta() {
		command = stream.EncodeCompare()
	}
	_ = r.Propose(command, ignoreResult{}) // On failure, the next interval retries.
}

type ignoreResult struct{}

func (ignoreResult) Done(any, error) {}

// offset staggers the first comparisons of the groups.
func offset(g wal.GroupID, every time.Duration) time.Duration {
	h := fnv.New32a()
	fmt.Fprint(h, g)
	return every/2 + time.Duration(h.Sum32())%(every/2+1)
}

// allReachable reports whether the servers of all members are reachable.
func (g *Member) allReachable() bool {
	return !slices.ContainsFunc(g.Seats(), func(m meta.Replica) bool {
		return m.Server != g.checker.servers.ServerID() && g.checker.servers.Peer(m.Server).Since.IsZero()
	})
}

// EqualAt returns the last log index at which this server, as leader, found all replicas equal.
func (g *Member) EqualAt() uint64 {
	g.digests.mu.Lock()
	defer g.digests.mu.Unlock()
	return g.digests.equal
}

// Applied queues a digest computation if the replica has just applied a Compare command. That command takes a read-only
// snapshot of the replica's state for the digest. Applied runs on the goroutine that owns the replica.
func (c *Checker) Applied(r *replica.Replica) {
	m, ok := r.Machine().(interface{ TakeFrozen() storage.Held })
	if !ok {
		return // The replica is log-only.
	}
	f := m.TakeFrozen()
	if f.Frozen == nil {
		return
	}
	storage.NameReader(f.Frozen, "a comparison of replicas")
	job := &checkJob{g: c.Member(r.Group()), member: r.ID(), frozen: f.Frozen}
	// Compute a digest only for a recent Compare command. An old one is being replayed from the log after a restart.
	if job.g != nil && time.Duration(c.opts.WallClock()-f.Stamp) < checkStale {
		select {
		case c.jobs <- job:
			return
		default: // The queue is full; skip this replica this round.
		}
	}
	f.Release()
}

// digestLoop computes digests until ctx is done.
func (c *Checker) digestLoop(ctx context.Context) {
	defer c.Drain()
	for {
		select {
		case <-ctx.Done():
			return
		case job := <-c.jobs:
			c.digest(ctx, job)
		}
	}
}

// Drain releases the state snapshots whose digests have not been computed yet. Call it after all replicas have stopped.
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

var errCheckStopped = errors.New("consistency: digest canceled")

// digest computes one digest, throttled, and reports it to the leader.
func (c *Checker) digest(ctx context.Context, job *checkJob) {
	g, began := job.g, time.Now()
	last := began
	d, err := storage.DigestOf(job.frozen, func() error {
		if r := g.Replica(); r == nil || r.ID() != job.member {
			return errCheckStopped
		}
		if !loop.Sleep(ctx, checkPause*time.Since(last)) {
			return errCheckStopped
		}
		last = time.Now()
		return nil
	})
	job.frozen.Release()
	if err != nil {
		if !errors.Is(err, errCheckStopped) { // Scrubbing and reads report corruption.
			g.logger().Debug("Failed to compute replica digest", "error", err)
		}
		return
	}
	mine := checkReport{
		Group: uint64(g.id), Member: job.member, Index: d.At.Index, Sum: hex.EncodeToString(d.Sum[:]), Took: time.Since(began),
		Chosen: c.trusts(g), HasHistory: true,
	}
	g.digests.mu.Lock()
	g.digests.mine = mine
	g.digests.mu.Unlock()
	c.send(g.Leader(), &mine)
}

// send sends a report or verdict to a server, which may be this one.
func (c *Checker) send(server uint64, m *checkReport) {
	if server == c.servers.ServerID() {
		c.handleReport(server, m)
		return
	}
	b, err := json.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("consistency: encode report: %v", err)) // Our own type, always encodable.
	}
	c.servers.SendReport(server, b)
}

// ReceiveReport handles a payload that another server passed to Servers.SendReport.
func (c *Checker) ReceiveReport(from uint64, payload []byte) error {
	m := &checkReport{}
	if err := json.Unmarshal(payload, m); err != nil {
		return err
	}
	c.handleReport(from, m)
	return nil
}

func (c *Checker) handleReport(from uint64, m *checkReport) {
	g := c.Member(wal.GroupID(m.Group))
	if g == nil {
		return
	}
	switch {
	case m.Why != "":
		c.applyVerdict(g, from, m)
	case m.ForkAt != 0:
		g.noteFork(m.Member, m.ForkAt)
	case m.WantHistory:
		select {
		case c.historyRequests <- g:
		default: // The next comparison asks again.
		}
	case g.server(m.Member) == from:
		c.evaluate(g, m)
	}
}

// evaluate runs on the leader and handles a member's digest report. Once enough reports have arrived, it tells the
// members whose digests differ to stop.
func (c *Checker) evaluate(g *Member, m *checkReport) {
	r := g.Replica()
	if r == nil || !r.Status().Leading {
		return
	}
	conf := r.Status().Conf
	if len(conf.GetVotersOutgoing()) > 0 {
		return // A membership change is in progress; wait for the next comparison.
	}
	members := append(slices.Clone(conf.GetVoters()), conf.GetLearners()...)
	sums, took, chosen := c.gather(g, m, members)
	if sums == nil || chosen != 0 && chosen != r.ID() {
		return // The report is stale, or the replica that an operator chose will decide once it leads.
	}
	lost, undecided := minority(sums, conf.GetVoters())
	reference := "the majority of replicas"
	if chosen != 0 {
		lost, undecided = firstDiffering(sums, chosen, len(members)), false
		reference = "the replica that the operator chose"
	}
	if len(sums) == len(members) && len(lost) == 0 && !undecided {
		g.digests.mu.Lock()
		g.digests.took, g.digests.equal = took, m.Index
		g.digests.mu.Unlock()
		c.clearTrust(g)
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
			Why: fmt.Sprintf("the replica's state at log entry %d differs from %s", m.Index, reference),
		}
		if p := forkOf(id, histories); p.index != 0 {
			g.amendVerdict(v, &p)
			for _, other := range p.from {
				c.send(g.server(other), &checkReport{Group: m.Group, Member: id, ForkAt: p.index})
			}
		}
		c.send(g.server(id), v)
	}
}

// gather records a member's digest report. It returns the digests reported so far for the same log index, and the
// longest time that a member took to compute one. chosen is the member that an operator marked as correct, or 0. sums
// is nil if the report is outdated.
func (c *Checker) gather(g *Member, m *checkReport, members []uint64) (sums map[uint64]string, took time.Duration, chosen uint64) {
	g.digests.mu.Lock()
	defer g.digests.mu.Unlock()
	all := g.digests.reports
	for _, old := range all { // order: all have the same index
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
		g.digests.reports = all
	}
	all[m.Member] = *m
	sums = make(map[uint64]string)
	for id, other := range all { // order: builds a map and a maximum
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

// minority returns the members that differ from a majority of the voters. undecided is set if all voters have reported
// and no majority agrees. Learners do not count toward a majority.
func minority(sums map[uint64]string, voters []uint64) (lost []uint64, undecided bool) {
	count, reported := make(map[string]int), 0
	for _, id := range voters {
		if sum, ok := sums[id]; ok {
			count[sum]++
			reported++
		}
	}
	for right, n := range count { // order: at most one is a majority
		if n > len(voters)/2 {
			return differing(sums, right), false
		}
	}
	return nil, reported == len(voters) && len(count) > 1
}

// differing returns the sorted members whose digest differs from the reference digest, right.
func differing(sums map[uint64]string, right string) (ids []uint64) {
	for id, sum := range sums { // order: sorted below
		if sum != right {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// applyVerdict stops the local replica after a failed digest comparison. It ignores the verdict unless the verdict
// comes from the current leader and refers to the replica's last digest report.
func (c *Checker) applyVerdict(g *Member, from uint64, m *checkReport) {
	r := g.Replica()
	g.digests.mu.Lock()
	mine := g.digests.mine
	g.digests.mu.Unlock()
	if r == nil || r.ID() != m.Member || mine.Member != m.Member || mine.Index != m.Index || mine.Sum != m.Sum || g.Leader() != from {
		return
	}
	if p := g.knownFork(m.Member); m.Lost && p.index != 0 { // Leaders of earlier versions do not compare histories.
		g.amendVerdict(m, &p)
	}
	var err error = Undecided{errors.New(m.Why)}
	if m.Lost {
		err = fmt.Errorf("%w: %s", replica.ErrLost, m.Why)
	} else if m.Forked || !g.inMemory() { // A restart clears a differing in-memory state, but not a forked log.
		g.Diverged(m.Member, err)
	}
	g.Call(func() { r.Fail(err) })
}
