package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/membership"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/placer"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
)

// A rolling restart or replacement moves on to the next server as soon as this one reports healthy. This server
// therefore reports healthy only once it has restored the cluster's fault tolerance: its replicas, or those of the
// server that it replaces, must be caught up and voting again. See docs/dev/adr/0022-health-and-lost-buckets.md.

var (
	errMetaBehind     = errors.New("the server has not caught up with the meta group yet")
	errMetaMembership = errors.New("the server has not finished joining the meta group")
	errRemoved        = errors.New("this server was removed from the cluster or replaced; keep it running while streams need it, and keep its data directory while any is lost")
	errNotVoter       = errors.New("the local replica is being rebuilt and does not vote yet")
	errCatchingUp     = errors.New("the local replica is catching up with the leader")
)

// errMetaElection is errNoMetaLeader on a server that is connected to a majority.
var errMetaElection = fmt.Errorf("%w", errNoMetaLeader)

// Serving returns an error if clients should connect to another server. It is less strict than Healthy, because a
// server whose replicas are catching up can forward requests, and an election or an unavailable stream affects all
// servers alike.
func (c *Cluster) Serving() error {
	if c.opts.MessagesOnly {
		return c.CheckGateway()
	}
	// A fault that a majority shares leaves clients no better server.
	if err := c.checkServer(!c.Clustered() || c.DiskFull()); err != nil && !errors.Is(err, errMetaElection) {
		return err
	}
	if err := c.Excluded(); err != nil {
		return err
	}
	if !c.reconciler.caughtUp.Load() {
		if err := c.Opening(); err != nil {
			return err
		}
	}
	return c.checkLinks()
}

// checkMetaMembership returns an error until this server has caught up with the meta group and is a voter in it. Being
// a learner is enough if the cluster has more than meta.VotersMax servers.
func (c *Cluster) checkMetaMembership() error {
	switch {
	case !c.Clustered() || planted.HealthyTooEarly.On():
		return nil
	case !c.reconciler.caughtUp.Load():
		return errMetaBehind
	}
	m, conf, self := c.Meta(), c.metaGroup.status().Conf, c.Identity().Member
	if own := m.Server(c.ServerID()); own != nil && own.Removed {
		return errRemoved
	}
	if _, err := c.joiner.Misplaced(); err != nil {
		return err
	}
	if err := membership.CheckOwnName(c.Host); err != nil {
		return err
	}
	joint := len(conf.GetVotersOutgoing()) > 0
	switch {
	case slices.Contains(conf.GetLearners(), self) && len(m.Servers()) > meta.VotersMax:
	case !slices.Contains(conf.GetVoters(), self), joint && !slices.Contains(conf.GetVotersOutgoing(), self):
		return errMetaMembership
	}
	for _, s := range m.AllServers() {
		if s.Removed && s.Name == c.opts.Name && s.ID != c.ServerID() &&
			(slices.Contains(conf.GetVoters(), s.Member) || slices.Contains(conf.GetVotersOutgoing(), s.Member)) {
			return errMetaMembership
		}
	}
	return nil
}

// checkMissingReplica is the part of the health check that fails while a replaced server's replica of the stream is
// still waiting to be rebuilt. The wait can be long, because only a few streams are repaired at a time.
//
// Only one server fails the check, because a load balancer would otherwise drop all servers together. That server is
// the one with the replaced server's name or, if there is none, the one that joined last.
func (s *Stream) checkMissingReplica() error {
	a, m := s.Assignment(), s.c.Meta()
	if planted.HealthyTooEarly.On() || !s.c.Clustered() {
		return nil
	}
	short, from := placer.Missing(a), uint64(0)
	for _, r := range a.Members() {
		switch server := m.Server(r.Server); {
		case server == nil || !server.Removed:
		case server.Name != s.c.opts.Name:
			if !s.c.IsUp(r.Server) {
				short, from = max(short, 1), r.Server
			}
		case a.Plan == nil && s.c.placer.Replacement(a, r.Server) == 0:
			return errors.New("this server replaces a removed server, whose replica cannot be rebuilt because no server satisfies the stream's placement")
		default:
			return errors.New("this server replaces a removed server, whose replica has not been rebuilt yet")
		}
	}
	if short == 0 || slices.ContainsFunc(m.Servers(), func(o *meta.Server) bool { return o.Member > s.c.Identity().Member }) {
		return nil
	}
	if free := s.c.placer.Free(a, from); len(free) >= short && slices.Contains(free, s.c.ServerID()) {
		return fmt.Errorf("the stream has fewer than %d replicas, and the missing ones have not been rebuilt yet", a.Config.Replicas)
	}
	return nil
}

// checkVoting returns an error until the local replica is a voter that has caught up with its leader.
func (s *Stream) checkVoting(r *replica.Replica) error {
	a := s.Assignment()
	adds := func(m meta.Replica) bool { return m.ID == r.ID() }
	switch {
	case planted.HealthyTooEarly.On():
	case a.Plan != nil && slices.ContainsFunc(a.Plan.Add, adds):
		return errNotVoter
	case !r.Status().Leading && s.health.catchUp.done.Load() != r:
		return errCatchingUp
	}
	return nil
}

// MetaHealthy reports whether something about streams could be decided now: nil, or why not. It is
// the part of Healthy that is not about single streams.
func (c *Cluster) MetaHealthy() error { return c.checkServer(true) }

// checkServer implements MetaHealthy. Unless strict is set, slowness counts only if this server is sidelined.
func (c *Cluster) checkServer(strict bool) error {
	if err := c.Failure(); err != nil {
		return fmt.Errorf("the log failed: %w", err)
	}
	select {
	case <-c.Formed():
	default:
		if err := c.joiner.Barrier.Waiting(); err != nil {
			return fmt.Errorf("%w%s", err, c.ConnectionErrors())
		}
		if why := c.joiner.WaitingFor(); why != "" && c.opts.Route.ExplicitBootstrap {
			return fmt.Errorf("%w%s; %s", errNoMetaLeader, c.ConnectionErrors(), why)
		}
		return fmt.Errorf("%w%s", errNoMetaLeader, c.ConnectionErrors())
	}
	if d := c.Log.SyncAge(); strict && d > stallMax {
		return c.stallError(d)
	}
	if strict && c.Hung() {
		return errHung
	}
	if err := c.Impairment(); err != nil && c.view().Own.Sidelined {
		return err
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
		if err := c.metaGroup.obstacle(); err != nil {
			return fmt.Errorf("%w: %w", errMetaElection, err)
		}
		return errMetaElection
	}
	if c.Meta().Applied().Index < replica.GenesisIndex {
		return errNoMetaState
	}
	return nil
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
		return cmp.Or(s.obstacle(), errors.New("no leader"))
	case st.CutOff && st.Leading:
		return errors.New("no quorum")
	case st.CutOff:
		return cmp.Or(s.obstacle(), errors.New("no contact with the leader"))
	case st.Applied < replica.GenesisIndex:
		if err := s.c.snapshots.awaited(s.group, r.ID(), time.Now()); err != nil {
			return err
		}
	}
	return s.checkVoting(r)
}

// These texts match nats-server's.
var (
	errNoMetaLeader = errors.New("JetStream has not established contact with a meta leader")
	errNoMetaState  = errors.New("JetStream is still recovering meta layer")
)
