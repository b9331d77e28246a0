package replica

import "errors"

// The reasons for which Forget leaves the log as it is.
var (
	ErrNotDurable = errors.New("replica: the state machine has not made the log entries durable")
	ErrLogNeeded  = errors.New("replica: another member may still need the log entries")
)

// Forget truncates the log through index, including the entries that Compact keeps for slow or absent members. Unless force
// is set, it refuses while such a member may need them. A member that is receiving a snapshot, or is catching up after one,
// always keeps its entries, because it would otherwise need one snapshot after another.
//
// Only the owner goroutine may call it.
func (r *Replica) Forget(index uint64, force bool) error {
	if r.failed != nil || r.installing || r.cfg.LogOnly || r.durable() < index {
		return ErrNotDurable
	}
	forgotten := func() bool {
		st, _ := r.cfg.Log.State(r.cfg.Group)
		return st.First > index
	}
	if forgotten() {
		return nil
	}
	k, members := &r.retention, r.listMembers()
	needed := k.backlogStart(members)
	for _, after := range k.kept { // order: the least counts
		needed = min(needed, after)
	}
	if needed < index || !force && (r.lead == 0 || k.replicated(members) < index) {
		return ErrLogNeeded
	}
	k.compactTo(index)
	if !forgotten() {
		return ErrNotDurable // The log does not reach the state of a snapshot yet.
	}
	return nil
}
