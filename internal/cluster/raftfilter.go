package cluster

import (
	"github.com/cleatkv/cleat/internal/replica"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// admitRaft returns the local replica that should receive an incoming Raft message, or nil to drop the message. The
// message must be of a type that members exchange, come from the server that hosts the sending member, and be addressed
// to the local member. Without this filter, any peer could send Raft the messages that are meant to come from local
// storage.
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
