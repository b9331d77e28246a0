package cluster

import (
	"github.com/cleatkv/cleat/internal/replica"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// admitRaft filters incoming Raft messages and returns the local replica to deliver to, or nil. It accepts only
// member-to-member message types, from the server that hosts the sender, addressed to the local member. Unfiltered, Raft
// would accept its internal storage messages from any peer.
func (p *peers) admitRaft(g *group, from uint64, m *pb.Message) *replica.Replica {
	r := g.rep.Load()
	if r == nil || m.GetTo() != r.ID() || raft.IsLocalMsgTarget(m.GetFrom()) {
		return nil
	}
	switch m.GetType() {
	case pb.MsgApp, pb.MsgAppResp, pb.MsgVote, pb.MsgVoteResp, pb.MsgPreVote, pb.MsgPreVoteResp,
		pb.MsgHeartbeat, pb.MsgHeartbeatResp, pb.MsgTimeoutNow:
		if m.GetTerm() == 0 {
			return nil
		}
	case pb.MsgReadIndex, pb.MsgReadIndexResp, pb.MsgTransferLeader:
	default:
		return nil
	}
	if !p.hostsMember(g, r, m.GetFrom(), from) {
		return nil
	}
	return r
}

// hostsMember reports whether server hosts member, as far as this server knows.
func (p *peers) hostsMember(g *group, r *replica.Replica, member, server uint64) bool {
	home := g.server(member)
	switch {
	case home != 0:
		return home == server
	case g.stream == nil: // An admitted member is remembered, so that replies can reach it.
		return p.newcomers.admit(p.host.Meta(), member, server)
	}
	return len(r.Status().Conf.GetVoters()) == 0 // A new replica does not know the members yet.
}
