package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster/membership"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/placer"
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
	if err := c.MetaHealthy(); err != nil && !errors.Is(err, errMetaElection) {
		return err
	}
	if self := c.Meta().Server(c.ServerID()); self != nil && self.Removed {
		return errRemoved
	}
	if !c.reconciler.caughtUp.Load() {
		if err := c.Opening(); err != nil {
			return err
		}
	}
	return c.CheckPartition()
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

// catchUp tracks whether a follower has caught up since it started or was last cut off. A follower cannot see its own
// lag, because Raft caps its commit index at the end of its log, so it asks the leader for a read index.
type catchUp struct {
	done   atomic.Pointer[replica.Replica] // the replica that has caught up
	asking atomic.Bool
}

// probe requests a read index unless the replica is known to have caught up. It does not block.
func (c *catchUp) probe(r *replica.Replica) {
	if r == nil || c.done.Load() == r {
		return
	}
	switch st := r.Status(); {
	case st.Leading:
		c.done.Store(r)
	case st.Leader == 0 || st.Leader == r.ID() || st.CutOff || st.LogOnly || st.Applied < replica.GenesisIndex:
	case !c.asking.Swap(true):
		r.ReadIndex(func(err error) {
			if err == nil {
				c.done.Store(r)
			}
			c.asking.Store(false)
		})
	}
}

// review is called periodically. If the replica has lost its leader, it no longer counts as caught up. review then
// probes the leader again if needed.
func (c *catchUp) review(r *replica.Replica) {
	if r == nil {
		c.done.Store(nil)
		return
	}
	if st := r.Status(); st.Leader == 0 || st.CutOff {
		c.done.Store(nil)
	}
	c.probe(r)
}

// Readable reports whether this server has a running replica that holds the stream's data, and not just its Raft log.
// Otherwise reads go to another server.
func (s *Stream) Readable() bool {
	r := s.rep.Load()
	if r == nil || s.Machine() == nil {
		return false
	}
	st := r.Status()
	return st.Stopped == nil && !st.LogOnly && st.Applied >= replica.GenesisIndex && !r.DiskRestored()
}
