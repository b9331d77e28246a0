package delivery

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// retryAfter is the delay before a request that found no leader is retried.
const retryAfter = 200 * time.Millisecond

// journal holds the progress of a replicated consumer that is not yet committed to the stream's Raft log. One batch is
// proposed at a time, and later progress accumulates in next.
type journal struct {
	next        []byte
	nextReplies []string // ack replies to send when next is applied
	sent        []byte
	sentReplies []string // ack replies to send when sent is applied
	inFlight    bool
	// broken means that the outcome of a proposed batch is unknown, so the consumer's state in memory may be ahead of
	// the Raft log. Nothing more is proposed or confirmed until the consumer is restarted from the log.
	broken bool
}

// replyWhenApplied defers a reply until all of the consumer's progress so far has been committed to the Raft log and
// applied.
func (j *journal) replyWhenApplied(reply string) {
	if len(j.next) > 0 {
		j.nextReplies = append(j.nextReplies, reply)
	} else {
		j.sentReplies = append(j.sentReplies, reply)
	}
}

// collect charges the consumer's new progress to its account. If the consumer is replicated, it also moves the progress
// into the journal, to be proposed to Raft. c.mu is held.
func (c *Consumer) collect() {
	c.chargeTracked()
	if !c.replicated {
		return
	}
	j := c.machine.TakeJournal()
	if c.journal.next == nil {
		c.journal.next = j
	} else {
		c.journal.next = append(c.journal.next, j...)
	}
}

// propose proposes the consumer's buffered progress to Raft, unless there is none or a batch is in flight. The proposal
// is valid only in the term in which this consumer started, because a later leader restarts the consumer from the log
// and must not see old progress commit afterward.
func (c *Consumer) propose() {
	if !c.replicated || c.set.group.Term() != c.term {
		return
	}
	c.mu.Lock()
	j := &c.journal
	if c.closed || j.broken || j.inFlight || len(j.next) == 0 {
		c.mu.Unlock()
		return
	}
	j.sent, j.sentReplies, j.next, j.nextReplies = j.next, j.nextReplies, nil, nil
	j.inFlight = true
	command := stream.EncodeConsumer(stream.KindConsumerState, consumer.EncodeState(c.name, c.created, j.sent))
	c.mu.Unlock()
	c.set.group.ProposeIn(c.term, command, cluster.WaiterFunc(c.proposed))
}

// proposed receives the outcome of proposing the consumer's progress to Raft. It runs on the shard goroutine.
func (c *Consumer) proposed(result any, err error) {
	if c.detached.Load() { // c.mu may be held for a long search.
		c.set.sched.do(func(*worker) { c.settleJournal(result, err) })
		return
	}
	c.settleJournal(result, err)
}

func (c *Consumer) settleJournal(result any, err error) {
	if r, ok := result.(*stream.Result); err == nil && ok && r.Err != nil {
		err = r.Err // The batch was superseded.
	}
	c.mu.Lock()
	j := &c.journal
	sent, replies := j.sent, j.sentReplies
	j.sent, j.sentReplies, j.inFlight = nil, nil, false
	if errors.Is(err, cluster.ErrUnavailable) {
		// The batch was definitely not committed, so retry it ahead of the progress that has accumulated since.
		j.next = append(sent, j.next...)
		j.nextReplies = append(replies, j.nextReplies...)
		replies = nil
	} else {
		j.broken = err != nil
	}
	more := len(j.next) > 0
	c.mu.Unlock()
	switch {
	case errors.Is(err, cluster.ErrUnavailable):
		c.set.sched.wakeAt(c, c.set.sched.clock.in(retryAfter)) // Retry unless leadership has moved.
	case err != nil:
		// The batch may or may not have been committed, so restart the consumers from the state in the Raft log.
		c.set.sched.do(func(*worker) { c.set.restart() })
	default:
		if len(replies) > 0 {
			c.set.sched.do(func(w *worker) {
				for _, reply := range replies {
					c.set.account.Publish(&w.out, reply, "", nil, nil)
				}
			})
		}
		if more {
			c.propose()
		}
	}
}
