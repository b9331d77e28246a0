package jetstream

import (
	"errors"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
)

// peer parses a request to move a replica off a server, and returns that server's name. The request identifies the
// server by name or by peer id. If the request is invalid, peer replies with an error and returns false.
func (c clusterCall) peer(servers func() []uint64) (name string, ok bool) {
	var req api.PeerRemoveRequest
	if !c.decodeRequired(&req) {
		return "", false
	}
	if req.Peer == "" {
		c.refuse(api.ErrBadRequest)
		return "", false
	}
	for _, id := range servers() {
		if PeerID(id) == req.Peer {
			return c.svc.cluster.PeerName(id), true
		}
	}
	return req.Peer, true
}

func (c clusterCall) peerRemove() {
	if !c.clustered() {
		return
	}
	cs := c.svc.cluster.Stream(c.account.broker.Name(), c.name())
	name, ok := c.peer(func() []uint64 {
		if cs == nil {
			return nil
		}
		return cs.Servers()
	})
	switch {
	case !ok:
	case cs == nil:
		c.refuse(api.ErrStreamNotFound)
	default:
		cs.RemovePeer(name, nil, c.changed)
	}
}

// consumerPeerRemove refuses the request, because a consumer always runs on its stream's servers.
func (c clusterCall) consumerPeerRemove() {
	if !c.clustered() {
		return
	}
	cs := c.find(c.tokens[len(c.tokens)-2])
	if cs == nil {
		return
	}
	name, ok := c.peer(cs.Servers)
	if !ok {
		return
	}
	consumerCall(c).withConsumer(cs, func(*delivery.Consumer) {
		if !slices.ContainsFunc(cs.Servers(), func(id uint64) bool { return c.svc.cluster.PeerName(id) == name }) {
			c.refuse(api.ErrPeerNotMember)
			return
		}
		refusal := *api.ErrPeerRemap
		refusal.Description += ": consumers run on the servers of their stream; move the stream instead"
		c.refuse(&refusal)
	}, func() { c.refuse(api.ErrConsumerNotFound) })
}

// cancelMove cancels the move of a stream.
func (c clusterCall) cancelMove() {
	if !c.clustered() || !c.empty() {
		return
	}
	if cs := c.find(c.name()); cs != nil {
		c.cancel(cs)
	}
}

func (c clusterCall) cancel(cs *cluster.Stream) {
	cs.CancelMove(func(err error) { c.moved(cs, err) })
}

// moved replies with the stream's current info.
func (c clusterCall) moved(cs *cluster.Stream, err error) {
	if err != nil {
		c.failed(err)
		return
	}
	streamCall(c).lookUp(cs, infoSubject, forward.LeaderTimeout, func(info *api.StreamInfo, _ bool) {
		c.respond(&api.StreamInfoResponse{Header: c.header(), StreamInfo: info})
	})
}

// anyStream looks up the stream that a request names, and passes it to fn. The subject's last two tokens are the
// account and the stream name. Only the system account may name a stream of another account.
func (c clusterCall) anyStream(fn func(*cluster.Stream)) {
	account := c.tokens[len(c.tokens)-2]
	if !c.clustered() {
		return
	}
	if own := c.account.broker; own.Name() != account && own != own.Broker().System() {
		c.refuse(api.ErrStreamNotFound) // Do not reveal whether another account has the stream.
		return
	}
	c.findCurrent(account, c.name(), fn)
}

// accountMove moves one replica of a stream to another server. The request may name the server from which the replica
// is moved.
func (c clusterCall) accountMove() {
	var req api.StreamMoveRequest
	if !c.decodeOptional(&req) {
		return
	}
	c.anyStream(func(cs *cluster.Stream) {
		if req.Server == "" {
			req.Server = c.svc.cluster.PeerName(cs.Assignment().Replicas[0].Server)
		}
		known := func(s *meta.Server) bool { return s.Name == req.Server }
		if !slices.ContainsFunc(c.svc.cluster.Meta().Servers(), known) || req.Cluster != "" && req.Cluster != c.svc.cluster.Name() ||
			req.Domain != "" && req.Domain != c.svc.opts.Domain {
			c.refuse(api.ErrServerNotMember)
			return
		}
		cs.RemovePeer(req.Server, req.Tags, func(err error) { c.moved(cs, err) })
	})
}

func (c clusterCall) accountCancelMove() { c.anyStream(c.cancel) }

// accountPurge deletes all streams of an account.
func (c clusterCall) accountPurge() {
	name := c.name()
	if strings.ContainsAny(name, `/\`) {
		c.refuse(api.ErrStreamGeneral.With("account name can not contain path separators"))
		return
	}
	c.readMeta(func(m *meta.Machine) {
		all := m.Streams(name)
		c.svc.log.Info("Purging an account: deleting all its streams", "account", name, "streams", len(all), "by", c.sender())
		for _, s := range all {
			c.svc.cluster.DeleteStream(name, s.Config.Name, func(_ *meta.Stream, err error) {
				if err != nil && !errors.Is(err, api.ErrStreamNotFound) {
					c.svc.log.Error("Failed to delete a stream of a purged account", "account", name, "stream", s.Config.Name, "error", err)
				}
			})
		}
		c.respond(&api.AccountPurgeResponse{Header: c.header(), Initiated: true})
	})
}

// rescue refuses the META.RESCUE API request, which would let a minority of servers elect a leader. That could silently
// lose acknowledged writes.
func (c clusterCall) rescue() {
	c.refuse(api.ErrRescueNotApplied.With("a minority cannot elect a leader; if the other servers are permanently lost, run: cleat cluster recover"))
}
