package forward

import (
	"cmp"
	"container/heap"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// queueMax bounds the commands that wait for one group's leader; replica.Budget bounds their bytes. The queue must be
// large enough for everything that clients pipeline during the round trip needed to discover the leader.
const queueMax = 128 << 10

// errNoLeader means that the command was definitely not proposed because no leader is available. It never leaves this
// package.
var errNoLeader = errors.New("forward: no leader is known")

// proposalQueue holds the commands that arrive while a group has no leader. Elections are short, so waiting is better
// than making clients retry. No queued command has been proposed, so a command that is refused from here was certainly
// not stored.
//
// Commands leave in arrival order. A command returned by a former leader precedes later ones.
type proposalQueue struct {
	// offer tries to pass a command to the leader. It returns nil if the waiter will receive the outcome, errNoLeader
	// if the command must stay queued, and any other error if the command was definitely refused.
	offer      func(command) error
	setWaiting func(bool) // called under the lock when the queue becomes empty or non-empty

	count  atomic.Int32 // len(commands), readable without the lock
	orders atomic.Int64 // the last order assigned

	sync.Mutex
	commands commandHeap
	bytes    int
	closed   bool
	budget   *replica.Budget // is charged for bytes
}

// command is a proposal and its waiter.
type command struct {
	stream.Proposal
	waiter   replica.Waiter
	deadline time.Time // refused if no leader has accepted it by then
	order    int64     // position among the group's commands on this server; 0 until queued or forwarded
}

// commandBytesMin estimates the memory of a small command with its waiter, which is much more than its size.
const commandBytesMin = 448

func (c *command) memory() int { return max(c.Len(), commandBytesMin) }

// commandHeap is a min-heap of commands, keyed by their order field. A sorted slice is already a valid heap.
type commandHeap []*command

func (h *commandHeap) Len() int           { return len(*h) }
func (h *commandHeap) Less(i, j int) bool { return (*h)[i].order < (*h)[j].order }
func (h *commandHeap) Swap(i, j int)      { (*h)[i], (*h)[j] = (*h)[j], (*h)[i] }
func (h *commandHeap) Push(c any)         { *h = append(*h, c.(*command)) }

func (h *commandHeap) Pop() any {
	last := len(*h) - 1
	c := (*h)[last]
	*h = slices.Delete(*h, last, last+1)
	return c
}

func (h *commandHeap) sort() {
	slices.SortFunc(*h, func(a, b *command) int { return cmp.Compare(a.order, b.order) })
}

// queuedCommand copies a proposal so that it can be queued.
func queuedCommand(p stream.Proposal, w replica.Waiter) command {
	return command{Proposal: stream.Proposal{Encoded: p.AppendTo(make([]byte, 0, p.Len()))}, waiter: w, deadline: time.Now().Add(LeaderTimeout)}
}

// propose passes the command to the leader, or queues it until there is one. It holds the lock while it passes the
// command on. Otherwise an earlier command could be returned to the queue in the meantime, and this one would overtake
// it.
func (q *proposalQueue) propose(p stream.Proposal, w replica.Waiter) {
	err := errNoLeader
	q.Lock()
	if len(q.commands) == 0 {
		err = q.offer(command{Proposal: p, waiter: w})
	}
	q.Unlock()
	switch {
	case err == nil:
	case errors.Is(err, errNoLeader):
		q.enqueue(queuedCommand(p, w))
		q.flush() // A leader may have been elected meanwhile.
	default:
		w.Done(nil, err)
	}
}

// enqueue appends a new command.
func (q *proposalQueue) enqueue(c command) {
	q.Lock()
	c.order = q.orders.Add(1)
	err := q.insert(c)
	q.Unlock()
	if err != nil {
		c.waiter.Done(nil, err)
	}
}

// insert adds a command at its position in the order, if it fits. The caller holds the lock.
func (q *proposalQueue) insert(c command) error {
	if err := q.checkCapacity(len(q.commands), c.memory()); err != nil {
		return err
	}
	heap.Push(&q.commands, &c)
	q.addBytes(c.memory())
	q.updateCount()
	return nil
}

// addBytes records a change of the queue's size. The caller holds the lock.
func (q *proposalQueue) addBytes(n int) {
	q.bytes += n
	q.budget.Add(n)
}

// checkCapacity returns an error if a queue that holds count commands cannot take another one of the given size. The
// caller holds the lock.
func (q *proposalQueue) checkCapacity(count, bytes int) error {
	switch {
	case q.closed:
		return replica.ErrUnavailable
	case count >= queueMax, !q.budget.Fits(q.bytes, bytes):
		return replica.ErrOverloaded
	}
	return nil
}

// requeue puts commands returned by the local replica at the front of the queue, because they arrived first. Commands
// that do not fit are refused.
func (q *proposalQueue) requeue(commands []command) {
	var first commandHeap
	var refused []refusal
	q.Lock()
	for _, c := range commands {
		if err := q.checkCapacity(len(first)+len(q.commands), c.memory()); err != nil {
			refused = append(refused, refusal{c.waiter, err})
			continue
		}
		first = append(first, &c)
		q.addBytes(c.memory())
	}
	q.commands.sort()
	q.commands = append(first, q.commands...)
	for i := range q.commands { // Any command still in flight belongs to an abandoned epoch.
		q.commands[i].order = q.orders.Add(1)
	}
	q.updateCount()
	q.Unlock()
	refuseAll(refused)
}

// refusal is a command's rejection, which is reported to its waiter after the queue's lock is released.
type refusal struct {
	w   replica.Waiter
	err error
}

func refuseAll(all []refusal) {
	for _, r := range all {
		r.w.Done(nil, r.err)
	}
}

// flush proposes queued commands for as long as a leader accepts them.
func (q *proposalQueue) flush() {
	if q.count.Load() == 0 {
		return
	}
	var refused []refusal
	q.Lock()
	for len(q.commands) > 0 {
		c := q.commands[0]
		err := q.offer(*c)
		if errors.Is(err, errNoLeader) {
			break
		}
		if err != nil {
			refused = append(refused, refusal{c.waiter, err})
		}
		heap.Pop(&q.commands)
		q.addBytes(-c.memory())
	}
	q.updateCount()
	q.Unlock()
	refuseAll(refused)
}

// updateCount copies the queue length to q.count, and calls setWaiting if the queue has become empty or non-empty. The
// caller holds the lock.
func (q *proposalQueue) updateCount() {
	n := int32(len(q.commands))
	if n == 0 {
		q.commands = nil
	}
	if was := q.count.Swap(n); (was == 0) != (n == 0) {
		q.setWaiting(n > 0)
	}
}

// expire refuses the commands whose deadline has passed.
func (q *proposalQueue) expire(now time.Time) {
	q.refuse(func(c *command) bool { return c.deadline.Before(now) })
}

// close refuses all queued and future commands.
func (q *proposalQueue) close() {
	q.Lock()
	q.closed = true
	q.Unlock()
	q.refuse(func(*command) bool { return true })
}

func (q *proposalQueue) refuse(which func(*command) bool) {
	var refused []refusal
	q.Lock()
	q.commands.sort()
	q.commands = slices.DeleteFunc(q.commands, func(c *command) bool {
		goes := which(c)
		if goes {
			refused = append(refused, refusal{c.waiter, replica.ErrUnavailable})
			q.addBytes(-c.memory())
		}
		return goes
	})
	q.updateCount()
	q.Unlock()
	refuseAll(refused)
}
