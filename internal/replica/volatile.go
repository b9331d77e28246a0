package replica

import (
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A member whose state is in memory can use its log after a restart in two cases only: to replay it, if it still begins at
// the genesis, and to keep voting in a group with an even number of voters. Any other member is replaced, so writing its
// log gains nothing, and the log becomes volatile; see wal.Log.MakeVolatile.
//
// Invariant: no response to an update that is only in memory leaves before the log's marker is durable. Safety depends on
// that alone. The choice of when a log is volatile only decides which restarts the group's contents survive.

// VolatileConfig is given for a member whose state machine keeps its state in memory. Its functions run on the owner's
// goroutine.
type VolatileConfig struct {
	// Voters reports whether the group has, or is to have, an even number of voters, and whether this member is the only one.
	Voters func() (even, alone bool)

	// DiskFits reports whether the disk has room for that many bytes of log.
	DiskFits func(bytes int64) bool
}

// logPlace says where a member's log is kept.
type logPlace uint8

const (
	onDisk   logPlace = iota
	unmarked          // in memory; the marker may not be durable, and the member does not wait for it yet
	marking           // in memory; the marker is durable once the member's writes are done
	inMemory
)

// volatileLog moves a member's log between the disk and memory.
type volatileLog struct {
	r     *Replica
	place logPlace
	held  []*pb.Message // responses that wait for the marker
	probe wal.Position  // a leader's last index and term when it began to check the members' logs; see LogsWritten
}

// keep applies an update if it needs no disk, and reports whether it did. Otherwise the caller submits the update.
func (v *volatileLog) keep(u *wal.Update, responses []*pb.Message, out *turnOutput) bool {
	r := v.r
	if v.place == onDisk && !v.leaveDisk(u, out) {
		return false
	}
	if err := r.cfg.Log.Keep(u); err != nil {
		r.Fail(fmt.Errorf("the log failed: %w", err))
		return true
	}
	r.shard.noteVolatileWrite()
	if v.place == inMemory {
		r.deliver(responses, out)
		return true
	}
	v.held = append(v.held, responses...)
	if v.place == unmarked {
		v.place = marking
		r.enqueue(wal.Update{Group: r.cfg.Group}, nil, out) // It is done after the marker.
	}
	return true
}

// leaveDisk makes the log volatile before the update u if a restart would discard the log anyway, now or after the next
// compaction. It reports whether it did.
func (v *volatileLog) leaveDisk(u *wal.Update, out *turnOutput) bool {
	r := v.r
	if r.cfg.Volatile == nil || r.cfg.LogOnly || r.guard.diskRestored.Load() {
		return false
	}
	even, alone := v.voters()
	switch {
	case even, u.Reset == nil && v.replayable() && !alone:
		return false
	case slices.ContainsFunc(out.writers, func(w writer) bool { return w.r == r }):
		return false // u would overtake an update that the turn has yet to submit.
	case !r.cfg.Log.MakeVolatile(r.cfg.Group, r.retention.spent()):
		return false
	}
	v.place = unmarked
	return true
}

// replayable reports whether a restart could rebuild the state from the log: it is complete, and too short to be compacted.
func (v *volatileLog) replayable() bool {
	first, last := v.r.log.bounds.Range()
	return first <= GenesisIndex+1 && last < first+v.r.retention.logKept()
}

// voters is VolatileConfig.Voters. It also consults Raft's membership, because the owner's view may lag.
func (v *volatileLog) voters() (even, alone bool) {
	even, alone = v.r.cfg.Volatile.Voters()
	return even || len(v.r.conf.GetVoters())%2 == 0, alone
}

// written is called after each completed write of the member. It releases the responses that waited for the marker.
func (v *volatileLog) written(out *turnOutput) {
	if v.place != marking || v.r.appends > 0 {
		return
	}
	held := v.held
	v.place, v.held = inMemory, nil
	v.r.deliver(held, out)
}

// review keeps a volatile log within the server's limit. It returns the log to the disk if a restart could use it again,
// or if a member is catching up from more entries than fit in memory. That member would otherwise need one snapshot
// after another.
func (v *volatileLog) review() {
	r := v.r
	if r.cfg.Volatile == nil || r.failed != nil {
		return
	}
	even, _ := v.voters()
	if !even {
		v.probe = wal.Position{}
	}
	log, group := r.cfg.Log, r.cfg.Group
	if v.place == onDisk || v.place == marking || !even && !log.VolatileTight() {
		return
	}
	spent := r.retention.spent()
	fits := log.Trim(group, spent)
	if !even && (fits || spent == r.delivered) {
		return
	}
	room := r.cfg.Volatile.DiskFits(log.VolatileBytes())
	switch {
	case room && even && v.replayable():
		v.place = onDisk
		log.MakeDurable(group, 0)
	case room:
		v.place = onDisk
		log.MakeDurable(group, spent)
	case even:
		v.place = onDisk
		log.MakeDurable(group, r.delivered)
	default:
		log.Trim(group, r.delivered)
	}
}

// LogsWritten reports whether a leader may propose a change to these voters as far as their logs are concerned. An even
// number of voters survives a restart only with their logs on disk, and a member that has just crashed with a volatile
// log still looks active. A majority of them must therefore first acknowledge an entry that the first call proposes. The
// caller polls. Owner only.
func (r *Replica) LogsWritten(voters []uint64) bool {
	if r.cfg.Volatile == nil || len(voters) == 0 || len(r.conf.GetVoters())%2 == 0 {
		return true
	}
	v := &r.volatile
	if even, _ := v.voters(); !even {
		return true
	}
	if v.probe.Term != r.term {
		_, last := r.log.bounds.Range()
		err := r.proposeEmpty()
		if err == nil {
			v.probe = wal.Position{Index: last, Term: r.term}
		}
		return false
	}
	written := 0
	for _, m := range r.listMembers() {
		if m.Match > v.probe.Index && slices.Contains(voters, m.ID) {
			written++
		}
	}
	return written > len(voters)/2
}
