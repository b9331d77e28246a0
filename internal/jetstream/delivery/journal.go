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

// journal holds the progress of a replicated consumer that is not in the stream's log yet. One batch is in flight at a
// time, and later progress accumulates in next.
type journal struct {
	next        []byte
	nextReplies []string // ack replies to send when next is applied
	sent        []byte
	sentReplies []string // ack replies to send when sent is applied
	inFlight    bool
	// broken means that the outcome of a batch is unknown, so the state machine may be ahead of the log. Nothing more
	// is proposed or confirmed until the consumer is replaced.
	broken bool
}

// replyWhenApplied defers a reply until everything journaled so far is applied.
func (j *journal) replyWhenApplied(reply string) {
	if len(j.next) > 0 {
		j.nextReplies = append(j.nextReplies, reply)
	} else {
		j.sentReplies = append(j.sentReplies, reply)
	}
}

// collect moves the state machine's new progress into the journal. c.mu is held.
func (c *Consumer) collect() {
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

// propose proposes the journal unless it is empty or a batch is in flight. The proposal is valid only in this
// consumer's term, because the next leader resumes from the log, and no batch from this term may be committed after
// that.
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
	command := append([]byte{byte(stream.KindConsumerState)}, consumer.EncodeState(c.name, c.created, j.sent)...)
	c.mu.Unlock()
	c.set.group.ProposeIn(c.term, command, cluster.WaiterFunc(c.proposed))
}

// proposed receives the outcome of a journal batch. It runs on the shard goroutine.
func (c *Consumer) proposed(result any, err error) {
	if r, ok := result.(*stream.Result); err == nil && ok && r.Err != nil {
		err = r.Err // The batch was superseded.
	}
	c.mu.Lock()
	j := &c.journal
	sent, replies := j.sent, j.sentReplies
	j.sent, j.sentReplies, j.inFlight = nil, nil, false
	if errors.Is(err, cluster.ErrUnavailable) {
		// The batch is definitely not in the log, so it goes first in the next one.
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
		// The outcome is unknown, so only the log has the consumer's position.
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
