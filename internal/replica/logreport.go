package replica

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/wal"
)

// Remains is a member's report of what is left of its log, sent while its group has no quorum. Servers of earlier
// releases choose a replica to recover from by these reports (see meta.Reform), so every field must be exact, including
// those that Diagnose ignores.
type Remains struct {
	Member uint64 `json:"member"`

	// Lost means that the member has lost an unknown part of its log and is permanently quarantined. Only Commit is
	// valid then.
	Lost bool `json:"lost,omitempty"`
	// Waits is set if the member is not intact but may still recover, for example by copying missing data from other
	// members. It holds the reason as text.
	Waits string `json:"waits,omitempty"`
	// Frozen means that the member's log and state are intact, and that it has durably promised never to run under this
	// id again. The fields below are then final.
	Frozen bool `json:"frozen,omitempty"`
	// DiskRestored means that the member's disk was restored from a snapshot. Waits is set, but the fields below are valid.
	DiskRestored bool `json:"rolled_back,omitempty"`
	// Emptied means that the restored disk predates the group's first entry, so the member must not become leader.
	Emptied bool `json:"emptied,omitempty"`

	LastTerm  uint64   `json:"last_term,omitempty"` // of its last log entry
	LastIndex uint64   `json:"last_index,omitempty"`
	Commit    uint64   `json:"commit,omitempty"` // a lower bound on the commit index
	Voters    []uint64 `json:"voters,omitempty"`
	Outgoing  []uint64 `json:"outgoing,omitempty"` // the previous voters of a joint configuration
	Changing  bool     `json:"changing,omitempty"` // a membership change is in progress, or may be in its log unapplied
}

// RemainsOf returns the report of what is left of a replica's log. The report is exact only if the replica does not run
// afterwards. The argument at is the last entry applied to the replica's state machine. That state must be durable, or
// reproducible from the log.
func RemainsOf(log *wal.Log, group wal.GroupID, id uint64, at Entry) (Remains, error) {
	r := Remains{Member: id}
	st, ok := log.State(group)
	if !ok || st.Damage != nil {
		return r, fmt.Errorf("%w: group %d has no intact log", ErrLost, group)
	}
	conf, err := DecodeConf(at.Conf)
	if err != nil {
		return r, err
	}
	r.LastIndex, r.LastTerm = at.Index, at.Term
	if follows(log, group, at, &st) {
		r.LastIndex = st.Last
		if r.LastTerm, err = log.Term(group, st.Last); err != nil {
			return r, err
		}
	}
	r.Commit = min(max(st.Hard.Commit, at.Index), r.LastIndex)
	r.Voters = slices.Sorted(slices.Values(conf.GetVoters()))
	r.Outgoing = slices.Clone(conf.GetVotersOutgoing())
	r.Changing = len(conf.GetVotersOutgoing()) > 0 || changesBehind(log, group, at.Index, r.LastIndex)
	return r, nil
}

// Diagnose explains why a group with these voters cannot elect a leader, given what its members report. why is empty if
// a majority is intact. best is the intact voter with the most recent log, which is the one to recover from, or 0.
//
// With N voters and a quorum size of Q, any N-Q+1 voters overlap every quorum. So if that many are intact, the most
// recent of their logs has every committed entry, as in a Raft election. A corrupt log is never compared, because a
// truncated log can appear older than that of a deposed leader.
func Diagnose(voters []uint64, all []Remains) (why string, best uint64) {
	var intact []Remains
	var lost []string
	for _, id := range voters {
		switch i := slices.IndexFunc(all, func(r Remains) bool { return r.Member == id }); {
		case i < 0:
			why = fmt.Sprintf("replica %d has not reported its log position", id)
		case all[i].Waits != "":
			why = fmt.Sprintf("replica %d waits: %s", id, all[i].Waits)
		case all[i].Lost:
			lost = append(lost, fmt.Sprint(id))
		default:
			intact = append(intact, all[i])
		}
	}
	if len(intact) > 0 {
		best = slices.MaxFunc(intact, func(a, b Remains) int {
			return cmp.Or(cmp.Compare(a.LastTerm, b.LastTerm), cmp.Compare(a.LastIndex, b.LastIndex))
		}).Member
	}
	switch quorum := len(voters)/2 + 1; {
	case len(intact) >= quorum:
		why = ""
	case len(lost) >= quorum:
		why = fmt.Sprintf("a majority of its replicas is lost (%s), so acknowledged writes may be missing from the rest", strings.Join(lost, ", "))
	case len(voters)-len(lost) < quorum:
		why = fmt.Sprintf("half of its replicas are lost (%s), which leaves no quorum", strings.Join(lost, ", "))
	}
	return why, best
}
