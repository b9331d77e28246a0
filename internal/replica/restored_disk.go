package replica

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// Raft assumes that a disk never forgets. A disk that is restored from a snapshot forgets votes and acknowledged
// entries, and looks intact. The guard filters Raft's messages to limit the harm; see docs/dev/adr/0020-rollbacks.md.
//
// A member whose disk is known to be restored (Config.DiskRestored) neither votes nor follows. It leaves that state in one
// of two ways:
//
//   - A leader keeps its quorum without the member. The member stops with ErrLeftBehind, and is replaced.
//   - Every other voter sends a pre-vote, which shows its term and the end of its log. Whatever the member has forgotten
//     is covered by the highest of them, so it may vote for a log that is at least as recent, in a term that none of them
//     has used. This lets a group resume from its most complete log when most of its disks were restored.
//
// An undetected restored disk can elect a leader that lacks committed entries. A follower never acknowledges such a leader,
// and the leader stops when it is shown the proof.

// leftBehindTicks is how long a leader must stay in office to prove that it has a quorum. Raft deposes a leader without
// a quorum within two election timeouts.
const leftBehindTicks = 2*electionTicks + 2*heartbeatTicks

// conflictContext is the first byte of the context with which a follower tells its leader that the leader lacks a
// committed entry. The entry's index follows. The report travels in a heartbeat response, and earlier releases treat it
// as an ordinary one.
const conflictContext = 'x'

// guard detects that a member's disk was restored from a snapshot, and keeps such a "restored member" from voting. Only
// the goroutine that owns the replica uses it, except for the atomic fields.
type guard struct {
	r            *Replica
	diskRestored atomic.Bool
	refuting     atomic.Bool // see RefutesLeader

	// These fields are used after this member's disk was restored. heard lists the voters whose pre-vote request has
	// arrived, and bestLog is the end of the most up-to-date of their logs. newTerm is the first term that neither
	// those voters nor this member has used.
	heard   []uint64
	bestLog wal.Position
	newTerm uint64

	confirmed bool // see Config.Confirm
	blocked   bool // a campaign was stopped by mayLead

	conflict     wal.Position // the term of a leader that contradicts a committed entry, and the entry's index
	ignoredTerm  uint64       // of the leader that is being ignored
	ignoredSince uint64       // tick
}

// DiskRestored reports whether this member's disk was restored from a snapshot (Config.DiskRestored) and the member has not
// recovered yet. Any goroutine may call it.
func (g *guard) DiskRestored() bool { return g.diskRestored.Load() }

// Emptied reports whether this member's disk was restored from a snapshot that predates the group's first entry. Such a
// member votes but never leads, because it would serve the group as empty. Any goroutine may call it.
func (g *guard) Emptied() bool {
	if !g.r.cfg.Existed || !g.diskRestored.Load() {
		return false
	}
	st, _ := g.r.cfg.Log.State(g.r.cfg.Group)
	return max(st.Last, g.r.Status().Applied) <= GenesisIndex
}

// RefutesLeader reports whether this member has told its last leader that the leader lacks a committed entry, which
// makes that leader stop. It returns false if the leader kept running, because earlier releases ignore the report. Any
// goroutine may call it.
func (g *guard) RefutesLeader() bool { return g.refuting.Load() }

// screen reports whether a message from another member may reach Raft.
func (g *guard) screen(m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgAppResp:
		return m.GetReject() || g.screenAck(m)
	case pb.MsgHeartbeatResp:
		c := m.GetContext()
		if len(c) != 9 || c[0] != conflictContext {
			return true
		}
		if g.leadsIn(m.GetTerm()) {
			g.lacksCommitted(m.GetFrom(), binary.LittleEndian.Uint64(c[1:]))
		}
		return false
	case pb.MsgPreVote, pb.MsgVote:
		return !g.diskRestored.Load() || g.screenCandidate(m)
	case pb.MsgApp, pb.MsgHeartbeat, pb.MsgSnap, pb.MsgTimeoutNow, pb.MsgReadIndexResp:
		return g.screenLeader(m)
	}
	return true
}

func (g *guard) leadsIn(term uint64) bool { return g.r.lead == g.r.cfg.ID && g.r.term == term }

// screenAck reports whether an append acknowledgement may reach Raft. It rejects one for an index beyond the end of the
// leader's log. Raft would count it toward entries that the leader appends later, and commit them although the follower
// does not have them.
func (g *guard) screenAck(m *pb.Message) bool {
	if m.GetIndex() <= g.r.applied || !g.leadsIn(m.GetTerm()) {
		return true
	}
	if st, _ := g.r.cfg.Log.State(g.r.cfg.Group); m.GetIndex() <= st.Last {
		return true
	}
	g.lacksCommitted(m.GetFrom(), m.GetIndex())
	return false
}

// lacksCommitted stops this leader because its log lacks the committed entry at index. witness is the member that
// reported the entry. It does nothing if Config.MajorityWins is set.
func (g *guard) lacksCommitted(witness, index uint64) {
	if !g.r.cfg.MajorityWins {
		g.r.Fail(fmt.Errorf("%w: replica %d has committed log entry %d, which this leader lacks; a disk of the group was restored from a snapshot",
			ErrLost, witness, index))
	}
}

// screenLeader reports whether this member accepts a message from a leader. It refuses if the leader lacks a committed
// entry, or if this member's disk was restored and it cannot trust the leader's term yet.
func (g *guard) screenLeader(m *pb.Message) bool {
	if g.diskRestored.Load() && (m.GetTerm() < g.newTerm || !g.heardAllVoters()) {
		g.outlast(m, "its disk was restored from a snapshot")
		return false
	}
	if index := g.conflictWith(m); index != 0 {
		if g.r.installing || g.r.appends > 0 {
			return false // The log is behind Raft's view of it. The leader tries again.
		}
		if g.conflict.Term != m.GetTerm() {
			g.r.cfg.logger().Error("Leader lacks a committed log entry; a disk was restored from a snapshot",
				"leader", m.GetFrom(), "term", m.GetTerm(), "index", index)
		}
		g.conflict = wal.Position{Index: index, Term: m.GetTerm()}
	}
	if g.conflict.Index == 0 || g.conflict.Term != m.GetTerm() {
		return true
	}
	_ = g.r.raft.ForgetLeader() // ForgetLeader cannot fail in any Raft state.
	g.r.shard.mark(g.r)
	switch {
	case g.r.cfg.MajorityWins:
		g.outlast(m, fmt.Sprintf("the leader lacks its committed log entry %d", g.conflict.Index))
	case soleVoter(g.r.conf, g.r.cfg.ID):
		// This member believes that it is the sole voter, so it committed its entries without any other member. They do
		// not prove that the leader is wrong. That belief may be outdated, so the membership must be confirmed again;
		// see Config.Confirm.
		g.confirmed = false
	default:
		g.refuting.Store(!g.outlasted(m)) // Earlier releases ignore the report.
		report := &pb.Message{
			Type: pb.MsgHeartbeatResp.Enum(), From: &g.r.cfg.ID, To: new(m.GetFrom()), Term: new(m.GetTerm()),
			Context: binary.LittleEndian.AppendUint64([]byte{conflictContext}, g.conflict.Index),
		}
		g.r.shard.out.messages = append(g.r.shard.out.messages, Outgoing{From: g.r, Message: report})
	}
	return false
}

// conflictWith returns the index of a locally committed entry that the current leader's append contradicts, or 0. Raft
// does not compare entries below its commit index, so it would acknowledge such an append.
func (g *guard) conflictWith(m *pb.Message) uint64 {
	if m.GetType() != pb.MsgApp {
		return 0
	}
	st := g.r.status.Load()
	if m.GetIndex() >= st.Committed || m.GetTerm() < g.r.raft.BasicStatus().GetTerm() {
		return 0
	}
	// Compare only the last committed entry that both logs have. If they agree there, they agree on all earlier entries
	// (Raft's log matching property).
	at := wal.Position{Index: m.GetIndex(), Term: m.GetLogTerm()}
	if n := min(uint64(len(m.GetEntries())), st.Committed-at.Index); n > 0 {
		at = wal.Position{Index: at.Index + n, Term: m.GetEntries()[n-1].GetTerm()}
	}
	log, _ := g.r.cfg.Log.State(g.r.cfg.Group)
	if at.Index < log.Snapshot.Index && at.Term > log.Snapshot.Term { // Compacted, but terms never decrease.
		return at.Index
	}
	if term, err := g.r.cfg.Log.Term(g.r.cfg.Group, at.Index); err == nil && term != at.Term {
		return at.Index
	}
	return 0
}

// outlasted reports whether the leader that sent m has stayed in office for leftBehindTicks while this member ignored
// it. That proves that the leader has a quorum without this member. The first call in each term starts the count.
func (g *guard) outlasted(m *pb.Message) bool {
	if m.GetTerm() != g.ignoredTerm {
		g.ignoredTerm, g.ignoredSince = m.GetTerm(), g.r.ticks
	}
	return g.r.ticks-g.ignoredSince > leftBehindTicks
}

// outlast stops this member with ErrLeftBehind if it has ignored the leader that sent m for leftBehindTicks. A leader
// that lasts that long has a quorum without this member.
func (g *guard) outlast(m *pb.Message, why string) {
	if g.outlasted(m) {
		g.r.Fail(fmt.Errorf("%w: %s", ErrLeftBehind, why))
	}
}

// screenCandidate reports whether a restored member may consider a request for its vote.
func (g *guard) screenCandidate(m *pb.Message) bool {
	log := wal.Position{Index: m.GetIndex(), Term: m.GetLogTerm()}
	if m.GetType() == pb.MsgPreVote && !slices.Contains(g.heard, m.GetFrom()) {
		g.heard, g.newTerm = append(g.heard, m.GetFrom()), max(g.newTerm, m.GetTerm())
		if older(g.bestLog, log) {
			g.bestLog = log
		}
	}
	if g.heardAllVoters() && m.GetTerm() >= g.newTerm && !older(log, g.bestLog) {
		return true
	}
	if m.GetType() == pb.MsgPreVote && m.GetTerm() <= g.r.term { // The candidate has to learn of the term.
		refusal := &pb.Message{Type: pb.MsgPreVoteResp.Enum(), From: &g.r.cfg.ID, To: new(m.GetFrom()), Term: new(g.r.term), Reject: new(true)}
		g.r.shard.out.messages = append(g.r.shard.out.messages, Outgoing{From: g.r, Message: refusal})
	}
	return false
}

// older reports whether a log that ends at a is less up-to-date, in Raft's sense, than one that ends at b.
func older(a, b wal.Position) bool { return a.Term < b.Term || a.Term == b.Term && a.Index < b.Index }

// heardAllVoters reports whether this member is a voter, the meta group has confirmed its Raft membership, and every
// other voter has reported the end of its log in a pre-vote.
func (g *guard) heardAllVoters() bool {
	voters := slices.Concat(g.r.conf.GetVoters(), g.r.conf.GetVotersOutgoing())
	unheard := func(id uint64) bool { return id != g.r.cfg.ID && !slices.Contains(g.heard, id) }
	return slices.Contains(voters, g.r.cfg.ID) && !slices.ContainsFunc(voters, unheard) && g.isConfirmed()
}

func (g *guard) isConfirmed() bool {
	return g.confirmed || g.r.cfg.Confirm == nil || g.r.cfg.Confirm(slices.Concat(g.r.conf.GetVoters(), g.r.conf.GetVotersOutgoing()))
}

// mayLead reports whether this member may start a real election after it wins a pre-vote. Only a sole voter or a member
// whose disk was restored can be refused.
func (g *guard) mayLead() bool {
	if !g.diskRestored.Load() {
		return !soleVoter(g.r.conf, g.r.cfg.ID) || g.isConfirmed()
	}
	st, _ := g.r.cfg.Log.State(g.r.cfg.Group)
	term, err := g.r.cfg.Log.Term(g.r.cfg.Group, st.Last)
	return err == nil && !g.Emptied() && g.heardAllVoters() && g.r.raft.BasicStatus().GetTerm()+1 >= g.newTerm &&
		!older(wal.Position{Index: st.Last, Term: term}, g.bestLog)
}

// blocksCampaign reports whether m is a granted pre-vote that must be dropped because this member may not lead yet (see
// mayLead). Dropping it is enough to stop the election: except in a leadership transfer, even a sole voter needs a
// granted pre-vote.
func (g *guard) blocksCampaign(m *pb.Message) bool {
	if m.GetType() != pb.MsgPreVoteResp || m.GetReject() {
		return false
	}
	g.blocked = !g.mayLead()
	return g.blocked
}

// tickGuard runs on each tick. It resumes a campaign that the guard had blocked, and clears the guard's state
// once the group has a leader again.
func (g *guard) tickGuard() {
	if g.r.lead != 0 {
		g.blocked = false
		g.refuting.Store(false)
		g.confirmed = g.confirmed || g.r.lead == g.r.cfg.ID || len(g.r.conf.GetVoters()) > 1
	}
	if g.blocked && g.mayLead() {
		g.blocked, g.r.candidate.campaignAt = false, g.r.ticks
	}
	// A restored member has recovered once it applies an entry of a new term. That entry is durable here, and comes
	// after every entry that was ever committed.
	if g.diskRestored.Load() && g.r.lead != 0 && g.r.appliedTerm >= g.newTerm {
		g.diskRestored.Store(false)
	}
}
