package jetstream

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
)

// member calls fn with the server that the request names, by id or else by name. It also finds a server whose removal
// is in progress, so that a repeated removal request waits for the same outcome instead of failing.
func (c clusterCall) member(fn func(*meta.Server, *api.RemovalRequest)) {
	if !c.clustered() {
		return
	}
	var req api.RemovalRequest
	if !c.decodeRequired(&req) {
		return
	}
	c.readMeta(func(m *meta.Machine) {
		servers := slices.Concat(m.Servers(), slices.DeleteFunc(m.AllServers(), func(s *meta.Server) bool { return !c.svc.cluster.Removing(s) }))
		i := slices.IndexFunc(servers, func(s *meta.Server) bool {
			return req.PeerID != "" && PeerID(s.ID) == req.PeerID || req.PeerID == "" && s.Name == req.Peer
		})
		if i < 0 {
			c.refuse(api.ErrServerNotMember)
			return
		}
		fn(servers[i], &req)
	})
}

// serverRemove removes a server from the cluster, and answers once the server has no vote in the meta group.
func (c clusterCall) serverRemove() {
	c.member(func(s *meta.Server, req *api.RemovalRequest) {
		cl := c.svc.cluster
		if req.PeerID == "" && (cl.JustReplaced(s) || len(cl.Meta().Named(s.Name)) > 1) {
			refusal := *api.ErrPeerRemap
			refusal.Description += fmt.Sprintf(`: the name %s is ambiguous, because another server has it or had it a moment ago; to remove the one at %s, send "peer_id": %q`, s.Name, s.Route, PeerID(s.ID))
			c.refuse(&refusal)
			return
		}
		if err := cl.CheckRemoval(s.ID, req.AcceptDataLoss); err != nil {
			c.refuse(err)
			return
		}
		req.PeerID = PeerID(s.ID)
		if s.ID == cl.ServerID() && c.delegateRemoval(req) {
			return
		}
		cl.Remove(s.ID, req.AcceptDataLoss, func(err error) {
			if err == nil {
				c.adviseRemoved(s.Name, s.ID)
			}
			c.changed(err)
		})
	})
}

// delegateRemoval forwards a request to remove this server to another server, because this one, once removed, may never
// learn the outcome. It reports whether it has handled the request.
func (c clusterCall) delegateRemoval(req *api.RemovalRequest) bool {
	cl := c.svc.cluster
	if c.via != nil {
		return false
	}
	to := cl.MetaLeader()
	for _, s := range cl.Meta().Servers() {
		if !cl.Reachable(to) {
			to = s.ID
		}
	}
	body, err := json.Marshal(req)
	if err != nil || !cl.Reachable(to) {
		return false
	}
	c.svc.remote.Ask(to, c.account.broker.Name(), c.subject(), body, forward.ReplyTimeout, c.relayOr(c.unavailable))
	return true
}

// serverEvacuate moves all replicas off a server, which remains a member.
func (c clusterCall) serverEvacuate() {
	c.member(func(s *meta.Server, _ *api.RemovalRequest) {
		c.svc.cluster.Evacuate(s.ID)
		c.success()
	})
}

// layout replies with the cluster's servers and the placement of its streams. The system account sees all streams, and
// any other account sees only its own.
func (c clusterCall) layout() {
	if !c.clustered() || !c.empty() {
		return
	}
	cl, account := c.svc.cluster, c.account.broker.Name()
	if c.account.broker == c.account.broker.Broker().System() {
		account = ""
	}
	c.readMeta(func(m *meta.Machine) {
		l := &api.Layout{UniqueTag: cl.UniqueTag(), Streams: []api.LayoutStream{}}
		assigned := make(map[uint64]bool)
		for _, a := range m.Streams(account) {
			if a.GivenUp {
				continue
			}
			s := api.LayoutStream{Account: a.Account, Name: a.Config.Name, Moving: a.Plan != nil}
			if p := a.Config.Placement; p != nil {
				s.Tags = p.Tags
			}
			for _, r := range a.Replicas {
				s.Servers, assigned[r.Server] = append(s.Servers, PeerID(r.Server)), true
			}
			l.Streams = append(l.Streams, s)
		}
		for _, s := range m.AllServers() {
			if !s.Removed || assigned[s.ID] {
				online := s.ID == cl.ServerID() || cl.Reachable(s.ID)
				l.Servers = append(l.Servers, api.LayoutServer{ID: PeerID(s.ID), Name: s.Name, Tags: s.Tags, Online: online, Removed: s.Removed})
			}
		}
		c.respond(&api.LayoutResponse{Header: c.header(), Layout: l})
	})
}

// replicaMove moves one replica of a stream to a given server.
func (c clusterCall) replicaMove() {
	var req api.ReplicaMoveRequest
	if !c.decode(&req) {
		return
	}
	c.anyStream(func(cs *cluster.Stream) {
		var from, to uint64
		for _, s := range c.svc.cluster.Meta().Servers() {
			if PeerID(s.ID) == req.From {
				from = s.ID
			}
			if PeerID(s.ID) == req.To {
				to = s.ID
			}
		}
		if from == 0 || to == 0 {
			c.refuse(api.ErrServerNotMember)
			return
		}
		cs.MoveReplica(from, to, c.changed)
	})
}

func (c clusterCall) upgradeStatus() {
	c.readMeta(func(*meta.Machine) {
		c.respond(&api.UpgradeResponse{Header: c.header(), UpgradeStatus: c.svc.cluster.UpgradeStatus()})
	})
}

func (c clusterCall) finalizeUpgrade() {
	c.readMeta(func(*meta.Machine) {
		c.svc.cluster.FinalizeUpgrade(func(err error) {
			if err != nil {
				c.changed(err)
				return
			}
			c.later(c.upgradeStatus)
		})
	})
}

// adviseRemoved tells operators that a server does not belong to the cluster any more.
func (c clusterCall) adviseRemoved(name string, id uint64) {
	const subject = advisory.Prefix + "SERVER.REMOVED"
	system := c.svc.opts.Broker.System()
	if system.Interest(subject, "") {
		c.svc.advisories.Publish(nil, system, subject, c.svc.announce.serverEvent("server_removed", name, id))
	}
}
