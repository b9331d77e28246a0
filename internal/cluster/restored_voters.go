package cluster

import (
	"errors"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
)

// A disk that is restored from before a change of a stream's replicas has voters that no longer exist, or lacks some
// that do. If the other members have a quorum, they replace its replica. Otherwise the stream is reduced to the member
// with the most recent log, which continues alone, and the missing replicas are rebuilt from it. See
// docs/dev/adr/0020-rollbacks.md.

// resumeRestored recovers a stream that has no leader because its Raft configuration is older than its assignment.
func (rp *repairer) resumeRestored(s *Stream) {
	a, r := s.Assignment(), s.rep.Load()
	if r == nil || r.LogOnly() || !rp.host.Clustered() || planted.VotersOutdated.On() {
		return
	}
	st := r.Status()
	if st.Leader != 0 || st.Stopped != nil || !rp.opener.isCurrent() || a != rp.host.Meta().Stream(s.key) {
		return
	}
	switch v := rp.diagnoser.surveys[s.id]; {
	case a.Sole() == r.ID() && r.Emptied():
		rp.failed(s, r.ID(), errSoleRestored)
	case a.Sole() == r.ID():
		if st.Applied >= st.Committed && a.Outdated(slices.Concat(st.Conf.GetVoters(), st.Conf.GetVotersOutgoing())) {
			rp.continueAlone(s, r.ID(), st.Applied)
		}
	case v != nil && a.Deadlock(v.fresh()) == r.ID():
		clear(v.reports) // Propose again only after new reports have arrived.
		s.logger().Warn("Restored disks predate the stream or a change of its replicas; resuming from the most recent replica", "replica", r.ID())
		reform := &meta.Reform{Account: a.Account, Name: a.Config.Name, Group: a.Group, Epoch: a.Epoch, Source: r.ID()}
		rp.registry.ProposeMeta(meta.Encode(meta.KindReform, reform), meta.Outcome(func(error) {}))
	}
}

// continueAlone makes the local replica the only voter of its Raft group, as the assignment says. A replica that has
// never received the stream's state is lost instead.
func (rp *repairer) continueAlone(s *Stream, id, applied uint64) {
	if applied < replica.GenesisIndex {
		rp.failed(s, id, errSoleRestored)
		return
	}
	s.closeReplica()
	rp.closeDamaged(s)
	err := rp.forceNewGroup(s, s.newLocal(id), 0)
	if err != nil && !errors.Is(err, errTooEarly) {
		rp.failed(s, id, err)
		return
	}
	s.logger().Warn("Replica had an outdated Raft configuration; continuing as the only voter", "replica", id)
	rp.resume(s)
}
