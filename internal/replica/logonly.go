package replica

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A log-only member has an intact log but has lost its state. The log holds its votes and acknowledged entries, so it
// continues to append and vote under its id, and counts toward a majority. It applies nothing, serves no reads and
// never leads. To Raft it is a member that does not know the membership yet, and such a member never campaigns.
//
// Raft sends a snapshot only to a member whose log is too short, so package cluster fetches one separately. Applied
// entries are committed, so any member's snapshot is acceptable if this log continues from it; see Fits. The member is
// then closed and reopened with that state.
//
// Meanwhile its log keeps the last logOnlyEntries entries, plus those that arrive during a transfer; see retention.
const logOnlyEntries = 16 * keepEntries

// startOf returns the position at which a replica starts: that of its state machine, or the start of the log for a
// log-only member.
func startOf(cfg *Config, st *wal.State) Entry {
	if cfg.LogOnly {
		return Entry{Index: st.Snapshot.Index, Term: st.Snapshot.Term}
	}
	return cfg.Machine.Applied()
}

// forLogOnly reports whether a log-only member may process a message. It must ignore a request to campaign, and a Raft
// snapshot, which would replace its log.
func forLogOnly(m *pb.Message) bool {
	return m.GetType() != pb.MsgTimeoutNow && m.GetType() != pb.MsgSnap
}

// Lacks reports whether a group's log is intact, but has never had the committed entry at.
func Lacks(log *wal.Log, group wal.GroupID, at Entry) bool {
	st, ok := log.State(group)
	return ok && st.Damage == nil && !follows(log, group, at, &st)
}

// Fits checks that a group's log is intact and has every entry after at, the last entry that the state machine applied.
func Fits(log *wal.Log, group wal.GroupID, at Entry) error {
	st, ok := log.State(group)
	switch {
	case !ok:
		return fmt.Errorf("group %d has no log", group)
	case st.Damage != nil:
		return st.Damage
	case at.Index+1 < st.First:
		return fmt.Errorf("%w: log entries are missing: the stored state ends at entry %d, but the log begins at %d", ErrStateLost, at.Index, st.First)
	}
	return nil
}
