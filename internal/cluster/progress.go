package cluster

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/sys/cpu"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// cpuLimitEvery is the number of rounds after which the CPU limit is read again, because a container can be resized.
const cpuLimitEvery = 16

// trackProgress keeps the progress.View current, and acts on it.
func (c *Cluster) trackProgress() {
	var cores float64
	last := time.Now()
	for round := range loop.Every(c.Ctx, progress.Interval, nil) {
		o := progress.Observation{Paused: c.upkeep.room.AppendsPaused(), LowSpace: c.upkeep.room.Tight()}
		o.ReportOnly = c.opts.OnlyReportSlowness != nil && c.opts.OnlyReportSlowness()
		if c.opts.CPUTime != nil && c.Clustered() {
			woken := time.Now()
			runtime.Gosched() // A timer's goroutine skips the run queue in which requests wait.
			wait := max(woken.Sub(last)-progress.Interval, 0) + time.Since(woken)
			last = woken
			if round%cpuLimitEvery == 0 {
				cores = cpu.Limit()
			}
			o.CPU = progress.CPU{Time: c.opts.CPUTime(), Cores: cores, Wait: wait}
		}
		var marks map[uint64][]byte
		if c.Clustered() {
			o.Followers, marks = c.appliedPositions()
		}
		before := c.view()
		v := c.vitals.update(o, marks)
		c.yieldLeadership(v)
		c.logProgress(before, v)
		c.reconciler.checkWaits()
		c.capacity.tick(round)
	}
}

// appliedPositions returns the local followers of the active streams, and the encoded marks that the local leaders owe
// each server.
func (c *Cluster) appliedPositions() (followers []progress.Follower, marks map[uint64][]byte) {
	marks = make(map[uint64][]byte)
	for _, s := range c.Streams() {
		st := s.status()
		mark := progress.Mark{Group: uint64(s.id), Index: st.Applied}
		switch {
		case st.Quiesced, st.Leader == 0, st.LogOnly:
		case !st.Leading:
			followers = append(followers, progress.Follower{Mark: mark, Joining: s.health.catchUp.done.Load() != s.rep.Load()})
		case len(st.Members) > 1:
			for _, m := range s.members() {
				marks[m.Server] = mark.Append(marks[m.Server])
			}
		}
	}
	return followers, marks
}

func (c *Cluster) view() *progress.View { return c.vitals.view.Load() }

// Progress reports whether this server is keeping up. A server without JetStream does not know all members, so it is
// isolated if it reaches none.
func (c *Cluster) Progress() progress.Server {
	if c.opts.MessagesOnly {
		return progress.Server{Isolated: len(c.StoragePeers()) == 0}
	}
	v := c.view()
	p := progress.Server{
		Fault: v.Own.Fault, Sidelined: v.Own.Sidelined, Recovering: v.Recovering, Lags: len(v.Lags) > 0, Partitioned: len(v.Cut) > 0,
	}
	if m := c.Meta(); m != nil && c.Clustered() {
		var servers []uint64
		for _, s := range m.Servers() {
			servers = append(servers, s.ID)
		}
		p.Isolated = !progress.Majority(servers, c.Live)
	}
	return p
}

// keepsUp reports whether a server is connected, and can be relied on as a replica or leader.
func (c *Cluster) keepsUp(server uint64) bool { return c.IsUp(server) && c.view().KeepsUp(server) }

// MetaProgress is Stream.Progress for the meta group.
func (c *Cluster) MetaProgress() progress.Replica {
	if c.Meta() == nil {
		return progress.Leaderless
	}
	return c.metaGroup.Progress()
}

// Progress reports how well this server can serve the group. A server without a replica does not see elections, so it
// assumes that there is a leader if it reaches a majority of the replicas.
func (g *group) Progress() progress.Replica {
	if !g.c.Clustered() {
		return progress.Current
	}
	v := g.c.view()
	reaches := func(server uint64) bool { return g.c.Live(server) && !v.IsCut(server) }
	switch leader := g.leader(); {
	case v.Own.Sidelined && g.c.Hung(): // A blocked replica does not learn of a new leader.
	case g.rep.Load() == nil, leader == g.c.ServerID():
		if progress.Majority(routed{g}.Servers(), reaches) {
			return progress.Current
		}
	case leader != 0 && reaches(leader):
		return v.Follower(uint64(g.id), leader)
	}
	return v.WithoutLeader(routed{g}.Servers())
}

// PrefersLeader reports whether reads and watchers should go to the leader, because the local replica is not keeping up.
// It is cheap enough to call for every read.
func (s *Stream) PrefersLeader() bool {
	if s.receivesSnapshot() {
		return true
	}
	if s.c.view().Prompt() {
		return false
	}
	p := s.Progress()
	return p == progress.Delayed || p == progress.Behind
}

// Impairment describes why this server is not keeping up, or returns nil.
func (c *Cluster) Impairment() error {
	switch own := c.view().Own; {
	case own.Fault == progress.None:
		return nil
	case own.Fault == progress.DiskStalled && own.Pending >= time.Second:
		return c.stallError(own.Pending)
	case own.Fault == progress.DiskStalled:
		return fmt.Errorf("the disk of %s has stalled within the last seconds", c.opts.Dir)
	case own.Fault == progress.DiskSlow:
		return fmt.Errorf("the disk of %s is much slower than those of the other servers: an fsync takes %s", c.opts.Dir, own.Sync.Round(time.Millisecond))
	case own.Fault == progress.Frozen:
		return errHung
	case own.Fault == progress.Lagging:
		return errors.New("the server's replicas are falling behind their leaders; check its network bandwidth, its disk and its CPU limit")
	}
	return errors.New("the server answers its peers late; check its CPU limit, the load on its host, and its network for packet loss")
}

var errHung = errors.New("the server's Raft groups have stopped making progress; see /stacksz")

func (c *Cluster) stallError(age time.Duration) error {
	return fmt.Errorf("the disk of %s has not completed an fsync for %s", c.opts.Dir, age.Round(time.Second))
}

// ReachedVia returns the name of a peer that reaches a server which this one cannot, or "".
func (c *Cluster) ReachedVia(server uint64) string {
	if cut, ok := c.view().Cut[server]; ok {
		return c.PeerName(cut.Via)
	}
	return ""
}

// obstacle returns an error that names the broken link or halted server that keeps this server from a leader of the
// group. It returns nil if there is a leader, or if neither is the cause.
func (g *group) obstacle() error {
	p := g.Progress()
	if p.HasLeader() {
		return nil
	}
	for _, server := range (routed{g}).Servers() {
		if via := g.c.ReachedVia(server); via != "" && p == progress.Stranded {
			return fmt.Errorf("the link to server %q is broken, although that server is running and %q reaches it; check the network between the two",
				g.c.PeerName(server), via)
		}
		if fault := g.c.view().Of(server).Fault; fault.Halts() {
			return fmt.Errorf("no leader, and server %q cannot vote because %s", g.c.PeerName(server), fault)
		}
	}
	return nil
}

// logLeaderless logs why this server has had no leader of the stream for a while.
func (s *Stream) logLeaderless(why string) {
	if s.Progress() == progress.Stranded {
		s.logger().Warn("Cannot reach the stream's leader", "error", why)
	} else {
		s.logger().Error("Stream has no leader", "error", why)
	}
}

// strandedFor is how long a link must be broken before it fails the readiness check. Leaders move first.
const strandedFor = 10 * time.Second

// checkLinks returns an error if a broken link keeps this server from a stream, and a peer is better connected.
func (c *Cluster) checkLinks() error {
	v := c.view()
	if !slices.ContainsFunc(v.Own.Links, func(l progress.Link) bool { return v.BetterConnected(l.Server) }) {
		return nil
	}
	lasting := func(server uint64) bool { return v.IsCut(server) && time.Since(v.Cut[server].Since) >= strandedFor }
	for _, s := range c.Streams() {
		if s.Progress() == progress.Stranded && slices.ContainsFunc(s.Servers(), lasting) {
			return fmt.Errorf("this server cannot reach streams that other servers can%s", c.ConnectionErrors())
		}
	}
	return nil
}

// logProgress logs the beginning and the end of each fault and broken link.
func (c *Cluster) logProgress(before, v *progress.View) {
	log := c.opts.Logger
	if was, is := before.Own.Fault, v.Own.Fault; was != is && is == progress.DiskStalled {
		log.Warn("Disk stall detected; transferring leadership where possible, and local replicas will lag until fsync completes",
			"dir", c.opts.Dir, "duration", v.Own.Pending.Round(time.Second))
	} else if was != is && was == progress.DiskStalled {
		log.Info("Disk stall ended", "dir", c.opts.Dir)
	}
	for _, s := range c.Meta().Servers() {
		_, reports := v.Peers[s.ID]
		switch was, is := before.Of(s.ID).Fault, v.Of(s.ID).Fault; {
		case was == is:
		case is != progress.None:
			log.Warn("Server is not keeping up", "server", s.Name, "reason", is.String())
		case reports || s.ID == v.Self:
			log.Info("Server is keeping up again", "server", s.Name)
		}
		switch was, is := before.IsCut(s.ID), v.IsCut(s.ID); {
		case is && !was:
			log.Warn("Link to a running server is broken", "server", s.Name, "reached_by", c.PeerName(v.Cut[s.ID].Via))
		case was && v.Reaches(v.Self, s.ID):
			log.Info("Link to server works again", "server", s.Name)
		}
	}
}
