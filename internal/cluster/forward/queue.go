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

// Bounds on the commands that wait for the leader of one group. They have to hold what clients send, without waiting for
// answers, in the round trip that it takes to learn who leads.
const (
	queueMax      = 128 << 10
	queueBytesMax = 64 << 20
)

// errNoLeader is definite: nobody takes the command right now. It does not leave this package.
var errNoLeader = errors.New("remote: no leader is known")

// proposalQueue keeps the commands that arrive while a group has no leader: an election is short, and clients would only come
// again. Nothing in it has been proposed, so a refusal is definite.
//
// Commands leave in the order in which they came to this server. One that returns from a former leader goes before later ones.
type proposalQueue struct {
	// offer returns nil if the waiter will hear the outcome, errNoLeader if the command has to wait, or else a definite refusal.
	offer func(command) error
	waits func(bool) // called under the lock when the queue becomes empty, or ceases to be

	count  atomic.Int32 // of commands, to be read without the lock
	orders atomic.Int64 // the last order that was given out

	sync.Mutex
	commands commandHeap
	bytes    int
	closed   bool
}

// command is a proposal and its waiter.
type command struct {
	stream.Proposal
	waiter replica.Waiter
	until  time.Time // it is refused if no leader has taken it by then
	order  int64     // among those of its group on this server; 0 until it is queued or forwarded
}

// commandHeap has the command of the lowest order first. A sorted list is such a heap.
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

// held copies a proposal that has to wait.
func held(p stream.Proposal, w replica.Waiter) command {
	return command{Proposal: stream.Proposal{Encoded: p.AppendTo(make([]byte, 0, p.Len()))}, waiter: w, until: time.Now().Add(HoldFor)}
}

// propose offers the command, or keeps it for the next leader. The lock is held across the offer: otherwise an earlier command
// could come back after the queue was found empty, and be overtaken.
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
		q.keep(held(p, w))
		q.flush() // A leader may have come in between.
	default:
		w.Done(nil, err)
	}
}

// keep puts a new command behind those that wait.
func (q *proposalQueue) keep(c command) {
	q.Lock()
	c.order = q.orders.Add(1)
	err := q.insert(c)
	q.Unlock()
	if err != nil {
		c.waiter.Done(nil, err)
	}
}

// insert puts a command among the others, if there is room. The caller holds the lock.
func (q *proposalQueue) insert(c command) error {
	if err := q.room(len(q.commands), c.Len()); err != nil {
		return err
	}
	heap.Push(&q.commands, &c)
	q.bytes += c.Len()
	q.counted()
	return nil
}

// room reports why a command does not fit beside count others. The caller holds the lock.
func (q *proposalQueue) room(count, bytes int) error {
	switch {
	case q.closed:
		return replica.ErrUnavailable
	case count >= queueMax, q.bytes+bytes > queueBytesMax:
		return replica.ErrOverloaded
	}
	return nil
}

// putBack puts commands that the local replica gives back before all others, which came later. Where there is no room
// for all it is the last of them that are refused.
func (q *proposalQueue) putBack(commands []command) {
	var first commandHeap
	var refused []refusal
	q.Lock()
	for _, c := range commands {
		if err := q.room(len(first)+len(q.commands), c.Len()); err != nil {
			refused = append(refused, refusal{c.waiter, err})
			continue
		}
		first = append(first, &c)
		q.bytes += c.Len()
	}
	q.commands.sort()
	q.commands = append(first, q.commands...)
	for i := range q.commands { // Any command still at another server is of an abandoned epoch.
		q.commands[i].order = q.orders.Add(1)
	}
	q.counted()
	q.Unlock()
	refuseAll(refused)
}

// refusal is reported once the lock is released.
type refusal struct {
	w   replica.Waiter
	err error
}

func refuseAll(all []refusal) {
	for _, r := range all {
		r.w.Done(nil, r.err)
	}
}

// flush proposes queued commands for as long as a leader takes them.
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
		q.bytes -= c.Len()
	}
	q.counted()
	q.Unlock()
	refuseAll(refused)
}

// counted notes how many there are. The caller holds the lock.
func (q *proposalQueue) counted() {
	n := int32(len(q.commands))
	if n == 0 {
		q.commands = nil
	}
	if was := q.count.Swap(n); (was == 0) != (n == 0) {
		q.waits(n > 0)
	}
}

// expire refuses what has waited too long.
func (q *proposalQueue) expire(now time.Time) {
	q.refuse(func(c *command) bool { return c.until.Before(now) })
}

// close refuses everything that waits, and that still comes.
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
			q.bytes -= c.Len()
		}
		return goes
	})
	q.counted()
	q.Unlock()
	refuseAll(refused)
}
