package replica

import (
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// ConfStep is what a leader does next to bring its group to the members that are wanted: one of these, or nothing yet.
type ConfStep struct {
	Done    bool             // the group has them, for good: see Status.ConfKept
	Keep    bool             // call KeepConf
	Propose *pb.ConfChangeV2 // call ProposeConf
	HandTo  uint64           // call Transfer

	// Awaits, if set, delays the step until a majority of these members is current. Otherwise writes would wait for them.
	Awaits []uint64
}

// Towards gives the next step of a leader with this status and id. It is decided from what is, so that it may be
// repeated by the next leader:
//
//	add the new members as learners -> they catch up -> one joint change: promote, demote and remove -> keep the change
//
// Members that are not able do not become voters, nor are they handed the lead.
func (st *Status) Towards(self uint64, voters, learners []uint64, able func(member uint64) bool) ConfStep {
	conf := st.Conf
	switch {
	case len(conf.GetVotersOutgoing()) > 0:
		// Raft leaves a joint state by itself once it is committed. If a leader was lost
		// between, its successor has to ask.
		return ConfStep{Propose: &pb.ConfChangeV2{}}
	case sameMembers(conf.GetVoters(), voters) && sameMembers(conf.GetLearners(), learners):
		return ConfStep{Done: st.ConfKept, Keep: !st.ConfKept}
	case !slices.Contains(voters, self):
		return st.handOver(self, voters, able)
	}
	cc := &pb.ConfChangeV2{}
	add := func(t pb.ConfChangeType, id uint64) {
		cc.Changes = append(cc.Changes, &pb.ConfChangeSingle{Type: &t, NodeId: &id})
	}
	for _, id := range append(slices.Clone(voters), learners...) {
		if !slices.Contains(conf.GetVoters(), id) && !slices.Contains(conf.GetLearners(), id) {
			add(pb.ConfChangeAddLearnerNode, id)
		}
	}
	if len(cc.Changes) > 0 {
		return ConfStep{Propose: cc}
	}
	for _, id := range voters {
		if slices.Contains(conf.GetVoters(), id) {
			continue
		}
		if !st.CaughtUp(id) || !able(id) {
			return ConfStep{} // Never remove first: all or nothing, when all have caught up.
		}
		add(pb.ConfChangeAddNode, id)
	}
	for _, id := range append(slices.Clone(conf.GetVoters()), conf.GetLearners()...) {
		switch {
		case slices.Contains(voters, id):
		case !slices.Contains(learners, id):
			add(pb.ConfChangeRemoveNode, id)
		case slices.Contains(conf.GetVoters(), id):
			add(pb.ConfChangeAddLearnerNode, id)
		}
	}
	if !st.survives(voters) {
		return ConfStep{}
	}
	// Jointly, also if it is one member alone: then a member that knows of the new membership has all that was committed
	// under the old one, on which LogRepair relies.
	cc.Transition = pb.ConfChangeTransitionJointImplicit.Enum()
	return ConfStep{Propose: cc, Awaits: voters}
}

// handOver gives the lead to a member that stays.
func (st *Status) handOver(self uint64, voters []uint64, able func(member uint64) bool) ConfStep {
	for _, id := range voters {
		if slices.Contains(st.Conf.GetVoters(), id) && st.CanTakeOver(id) && able(id) {
			return ConfStep{HandTo: id, Awaits: []uint64{id}}
		}
	}
	// Nobody can take over yet: first make those voters who are to stay.
	withSelf := append(slices.Clone(voters), self)
	if sameMembers(withSelf, st.Conf.GetVoters()) {
		return ConfStep{}
	}
	return st.Towards(self, withSelf, st.Conf.GetLearners(), able)
}

// survives reports whether a majority of the voters to be is alive.
func (st *Status) survives(voters []uint64) bool {
	alive := 0
	for _, id := range voters {
		if id == st.Leader || slices.ContainsFunc(st.Members, func(m Member) bool { return m.ID == id && m.Active }) {
			alive++
		}
	}
	return alive > len(voters)/2
}

func sameMembers(a, b []uint64) bool {
	if len(a) != len(b) {
		return false
	}
	for _, id := range a {
		if !slices.Contains(b, id) {
			return false
		}
	}
	return true
}
