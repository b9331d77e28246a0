package replica

import (
	"cmp"
	"sync"
	"sync/atomic"
)

// pendingProposals collects commands from all goroutines into batches, until the replica's owner proposes each batch as
// one log entry.
type pendingProposals struct {
	sync.Mutex
	batches   []*pack
	bytes     int
	commands  int  // in batches
	wakeAt    int  // number of commands that wakes the owner even if queued is set; see await
	usual     int  // commands in the last batch taken; a capacity hint for the next
	queued    bool // the owner will check again without being woken
	returning bool // the batches are about to be requeued, and no new command may overtake them
	closed    error
	budget    *Budget
	weigh     func(command []byte) int // Config.Weight
	perEntry  int                      // Config.EntryCommands

	reserved atomic.Int64 // see Replica.Reserve; includes the batches in flight
}

// add queues a command if the replica is the leader. If term is not 0, it must be the leader in that term. add reports
// whether the caller must wake the goroutine that owns the replica.
func (in *pendingProposals) add(status *atomic.Pointer[Status], term uint64, size int, cost Cost, encode func([]byte) []byte, w Waiter) (wake bool, err error) {
	in.Lock()
	defer in.Unlock()
	st := status.Load()
	switch {
	case in.returning:
		return false, ErrReturning
	case !st.Leading || st.CutOff || term != 0 && st.Term != term:
		return false, ErrNotLeader // A leader that is cut off is about to step down.
	case in.closed != nil:
		return false, in.closed
	case !in.budget.Fits(in.bytes, size):
		return false, ErrOverloaded
	}
	n := len(in.batches)
	if n == 0 || in.batches[n-1].full(size, cmp.Or(in.perEntry, packCommandsMax)) {
		in.batches = append(in.batches, newPack(in.usual))
		n++
	}
	p := in.batches[n-1]
	p.add(size, encode, w)
	if in.weigh != nil {
		p.weight += in.weigh(p.data[len(p.data)-size:])
	}
	p.reserved, p.total = p.reserved+cost.Reserved, &in.reserved
	p.displaced += cost.Displaced
	p.charge(in.budget)
	p.commandBytes += size
	in.bytes += size
	in.commands++
	wake = !in.queued || in.commands == in.wakeAt || in.bytes >= largeRoundBytes && in.bytes-size < largeRoundBytes
	in.queued = true
	return wake, nil
}

// take removes and returns the oldest pending batches that fit into limit bytes and one round, and at least one.
// If leadership was lost and the batches must be requeued, it returns all of them, and new proposals fail with
// ErrReturning until unblock is called. Once take has returned a batch, new commands do not wake the shard until resume
// is called, because they must wait for the next replication round anyway.
func (in *pendingProposals) take(limit int) (batches []*pack, returning bool) {
	in.Lock()
	defer in.Unlock()
	n, weight, displaced := 0, 0, 0
	for _, p := range in.batches {
		limit -= len(p.data)
		weight += p.weight
		displaced += p.displaced
		if (limit < 0 || weight > roundWeight || displaced > roundDisplacedMax) && n > 0 && !in.returning {
			break
		}
		in.bytes, in.commands = in.bytes-p.commandBytes, in.commands-len(p.waiters)
		n++
	}
	batches = in.batches[:n:n]
	if n > 0 {
		in.usual = len(batches[0].waiters)
	}
	in.batches = append([]*pack(nil), in.batches[n:]...)
	in.queued, in.wakeAt = n > 0, 0
	in.returning = in.returning && n > 0
	return batches, in.returning
}

// sizes returns the bytes of the oldest pending batch, and of all pending commands.
func (in *pendingProposals) sizes() (first, total int) {
	in.Lock()
	defer in.Unlock()
	if len(in.batches) > 0 {
		first = len(in.batches[0].data)
	}
	return first, in.bytes
}

// resume reports whether any batches are pending. If there are none, the next queued command wakes the goroutine that
// owns the replica.
func (in *pendingProposals) resume() bool {
	in.Lock()
	defer in.Unlock()
	in.queued = len(in.batches) > 0
	return in.queued
}

// await reports whether fewer than n commands are pending. If so, the goroutine that owns the replica is woken when the
// count reaches n.
func (in *pendingProposals) await(n int) bool {
	in.Lock()
	defer in.Unlock()
	in.wakeAt = n
	return in.commands < n
}

// count returns the number of pending commands.
func (in *pendingProposals) count() int {
	in.Lock()
	defer in.Unlock()
	return in.commands
}

// takeAndBlock removes and returns all pending batches, so that they can be requeued. New proposals fail with
// ErrReturning until unblock is called.
func (in *pendingProposals) takeAndBlock() []*pack {
	in.Lock()
	defer in.Unlock()
	batches := in.batches
	in.batches, in.bytes, in.commands, in.returning = nil, 0, 0, true
	return batches
}

func (in *pendingProposals) unblock() {
	in.Lock()
	defer in.Unlock()
	in.returning = false
}

// retire is called when the replica loses leadership, and stores the new status st. It reports whether batches are
// still pending. If so, new proposals fail with ErrReturning until those batches are requeued, which keeps commands in
// order.
func (in *pendingProposals) retire(status *atomic.Pointer[Status], st *Status) (returning bool) {
	in.Lock()
	defer in.Unlock()
	in.returning = len(in.batches) > 0
	status.Store(st)
	return in.returning
}

// close refuses all future commands and returns the pending batches.
func (in *pendingProposals) close(err error) []*pack {
	in.Lock()
	defer in.Unlock()
	if in.closed == nil {
		in.closed = err
	}
	batches := in.batches
	in.batches, in.bytes, in.commands, in.returning = nil, 0, 0, false // Earlier commands are refused, so later ones overtake nothing.
	return batches
}

func (in *pendingProposals) len() int {
	in.Lock()
	defer in.Unlock()
	return len(in.batches)
}
