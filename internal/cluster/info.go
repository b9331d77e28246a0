package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// GroupInfo is what this server knows of a group. How far others are only the leader knows. Another member knows whether
// it hears of the leader, and does not show itself.
type GroupInfo struct {
	Group  uint64
	Leader uint64        // server; 0 if unknown
	Since  time.Time     // when this server learned of that leader; zero if unknown
	Others []ReplicaInfo // members but the one that tells, or the leader where none of them is here
}

// ReplicaInfo is one member of a group.
type ReplicaInfo struct {
	Server  uint64
	Name    string
	Current bool          // it votes, was heard of lately, and has what the leader has, or it is the leader
	Offline bool          // it cannot be reached
	Silent  time.Duration // since it was last heard of, at most; 0 if that is not known
	Lag     uint64        // log entries that it is behind
	Apart   uint64        // a log entry at which it has another history than the member here, see package consistency; 0 if there is none
}

// currentLag is how many log entries a member that counts as current may be behind: what is on its
// way at any moment.
const currentLag = 64

// formatFor is how long a new cluster may need to record what its servers understand.
const formatFor = 3 * time.Second

// AwaitFormat waits until the meta group has recorded what all servers understand. A cluster that was founded a moment
// ago would refuse requests that need it.
func (c *Cluster) AwaitFormat(ctx context.Context) {
	for end := time.Now().Add(formatFor); !c.Understands(meta.FormatBase) && c.AgreeOnMeta() && time.Now().Before(end); {
		if !loop.Sleep(ctx, 5*time.Millisecond) {
			return
		}
	}
}

// MetaInfo describes the meta group.
func (c *Cluster) MetaInfo() GroupInfo {
	if c.Meta() == nil {
		return GroupInfo{}
	}
	return c.metaGroup.Info()
}

// Info describes the group.
func (g *group) Info() GroupInfo {
	i := GroupInfo{Group: uint64(g.id), Leader: g.leader()}
	if at := g.since.Get(); !at.IsZero() && i.Leader != 0 {
		i.Since = at
	}
	var st replica.Status
	hides := i.Leader // Without a leader nobody, as for nats-server.
	if r := g.rep.Load(); r != nil {
		st = r.Status()
		if i.Leader != 0 {
			hides = g.c.ServerID()
		}
	}
	for _, m := range g.seats() {
		if m.Server != hides {
			i.Others = append(i.Others, g.member(m, i.Leader, &st))
		}
	}
	return i
}

// member describes a member, with what st knows of it.
func (g *group) member(m meta.Replica, leader uint64, st *replica.Status) ReplicaInfo {
	r := ReplicaInfo{Server: m.Server, Name: g.c.PeerName(m.Server), Apart: g.c.checker.DivergedAt(g.id, m.ID)}
	r.Offline = m.Server != g.c.ServerID() && !g.c.Reachable(m.Server)
	if m.Server == leader { // Which is heard of: of one that is not, nobody says that it leads.
		r.Current = !r.Offline
		return r
	}
	at := func(id uint64) int {
		return slices.IndexFunc(st.Members, func(m replica.Member) bool { return m.ID == id })
	}
	self, other := at(st.Leader), at(m.ID)
	if !st.Leading || self < 0 || other < 0 {
		return r
	}
	p := &st.Members[other]
	if head := st.Members[self].Match; head > p.Match {
		r.Lag = head - p.Match
	}
	r.Silent = time.Duration(p.Silent) * replica.TickInterval
	if p.Active {
		r.Silent += replica.TickInterval // It was in this tick, or some time in the one counted last; not never.
	}
	r.Current = p.Active && !p.Learner && !p.Snap && !r.Offline && r.Lag <= currentLag
	return r
}

// Servers lists the servers that have a replica of the stream, or are to get one.
func (s *Stream) Servers() []uint64 { return routed{s.group}.Servers() }

// Route is the way to the stream's leader and its other replicas.
func (s *Stream) Route() *forward.Route { return s.route }

// MetaDigest is Stream.Digest for the meta group.
func (c *Cluster) MetaDigest() (Digest, error) {
	if c.Meta() == nil {
		return Digest{}, ErrNoReplica
	}
	return digestOf(c.metaEngine.Freeze())
}

// Room is how many bytes more the disk has for messages, as of a moment ago; ok is false where it
// does not tell.
func (c *Cluster) Room() (bytes int64, ok bool) {
	return c.upkeep.room.Free()
}

// RaftStates describes the groups of an account that have a member here, in no order; with account "" the meta
// group.
func (c *Cluster) RaftStates(account string) (all []RaftState) {
	for _, g := range c.groups() {
		r := g.rep.Load()
		if r == nil || account != g.account() {
			continue
		}
		all = append(all, g.raftState(r))
	}
	return all
}

// Stats returns the server's Raft, log and disk statistics. Any goroutine may call it, also before the server has joined.
func (c *Cluster) Stats() Stats {
	f := Stats{ClockSkew: c.ClockSkew(), ReadLeases: readLeaseStats(&c.leaseStats)}
	if c.Meta() != nil { // The log is opened before the meta group, and a server that has not joined has neither.
		f.Log = c.Log.Stats()
	}
	if du, err := c.opts.FS.GetDiskUsage(c.opts.Dir); err == nil {
		f.DiskSize, f.DiskFree = int64(du.TotalBytes), int64(du.AvailBytes)
	}
	for _, g := range c.groups() {
		r := g.rep.Load()
		if r == nil {
			continue
		}
		st := r.Status()
		name := "meta"
		if g.stream != nil {
			name = g.stream.key.Account + "/" + g.stream.key.Name
		}
		f.Groups = append(f.Groups, GroupStats{
			Name: name, Leading: st.Leading, Quiesced: st.Quiesced, Term: st.Term,
			Committed: st.Committed, Applied: st.Applied, Stopped: st.Stopped != nil,
		})
	}
	slices.SortFunc(f.Groups, func(a, b GroupStats) int { return strings.Compare(a.Name, b.Name) })
	return f
}

// MetaHealthy reports whether something about streams could be decided now: nil, or why not. It is
// the part of Healthy that is not about single streams.
func (c *Cluster) MetaHealthy() error {
	if err := c.Failure(); err != nil {
		return fmt.Errorf("the log failed: %w", err)
	}
	select {
	case <-c.Formed():
	default:
		return fmt.Errorf("%w%s", errNoMetaLeader, c.ConnectionErrors())
	}
	if d := c.Log.SyncAge(); d > stallMax {
		return errors.New(c.upkeep.stallText(d))
	}
	if c.Hung() {
		return errors.New("the server's Raft groups have stopped making progress; see /stacksz")
	}
	if err := c.metaGroup.rep.Load().Status().Stopped; err != nil {
		return fmt.Errorf("the meta group: %w", err)
	}
	if err := c.checker.Unresolved(meta.MetaGroup); err != nil {
		return err
	}
	if err := c.restoredDisk.awaited(c.metaGroup, c.metaGroup.rep.Load()); err != nil {
		return err
	}
	if c.MetaLeader() == 0 {
		if c.Removed() {
			return fmt.Errorf("%w: %w", errNoMetaLeader, errRemoved)
		}
		if !c.ReachesMajority() {
			return fmt.Errorf("%w%s", errNoMetaLeader, c.ConnectionErrors())
		}
		return errMetaElection
	}
	if c.Meta().Applied().Index < replica.GenesisIndex {
		return errNoMetaState
	}
	return nil
}

// Removed reports whether this server has learned that it was removed or replaced. The server must have joined.
func (c *Cluster) Removed() bool {
	self := c.Meta().Server(c.ServerID())
	return self != nil && self.Removed || c.joiner.ToldRemoved()
}

// Opening returns an error until a server that has just started has opened all streams and holds its seat in the meta group.
func (c *Cluster) Opening() error {
	if !c.reconciler.caughtUp.Load() {
		if all, open := len(c.Meta().Streams("")), len(c.Streams()); open < all {
			return fmt.Errorf("the server is starting, and has opened %d of %d streams", open, all)
		}
	}
	return c.checkMetaMembership()
}

// Healthy returns nil if writes would commit and this server has all the replicas that it owes. It ignores lost streams.
func (c *Cluster) Healthy() error {
	if err := c.MetaHealthy(); err != nil {
		return err
	}
	if err := c.Opening(); err != nil {
		return err
	}
	for _, s := range c.Streams() {
		if err := s.Healthy(); err != nil && s.Loss() == nil {
			return fmt.Errorf("stream %s > %s: %w", s.key.Account, s.key.Name, err)
		}
	}
	return nil
}

// Healthy returns nil if this server owes the stream no replica, or has one that votes, is caught up and has a leader.
func (s *Stream) Healthy() error {
	if loss := s.Loss(); loss != nil && s.leaderless.Load() == nil {
		return fmt.Errorf("it is lost: %w", loss)
	}
	if s.hasNoReplica() {
		return s.checkMissingReplica()
	}
	h := s.health.get()
	if err, ok := errors.AsType[consistency.Undecided](h.Cause); ok {
		return err // It also explains a missing leader.
	}
	if why := s.leaderless.Load(); why != nil {
		return errors.New(*why)
	}
	if h.State != repair.Sound {
		return healthError(h)
	}
	r := s.rep.Load()
	if r == nil {
		return errors.New("not started yet")
	}
	if err := s.c.restoredDisk.awaited(s.group, r); err != nil {
		return err
	}
	switch st, doubt := r.Status(), s.c.checker.Unresolved(s.id); {
	case st.Stopped != nil:
		return st.Stopped
	case doubt != nil:
		return doubt
	case st.Leader == 0:
		return errors.New("no leader")
	case st.CutOff && st.Leading:
		return errors.New("no quorum")
	case st.CutOff:
		return errors.New("no contact with the leader")
	case st.Applied < replica.GenesisIndex:
		if err := s.c.snapshots.awaited(s.group, r.ID(), time.Now()); err != nil {
			return err
		}
	}
	return s.checkVoting(r)
}

// Lags reports whether the local replica may be missing what was acknowledged a while ago, and cannot catch up now.
func (s *Stream) Lags() bool { return s.c.upkeep.stall.lags.Load() }
