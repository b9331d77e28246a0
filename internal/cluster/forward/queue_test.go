package forward

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// The queue is bounded by count and by bytes, and dequeued commands free their capacity.
func TestQueueIsBounded(t *testing.T) {
	for name, c := range map[string]struct{ size, room int }{"many": {100, queueMax}, "large": {8 << 20, replica.QueueBytesMax / (8 << 20)}} {
		t.Run(name, func(t *testing.T) {
			leads := false
			h := &proposalQueue{setWaiting: func(bool) {}, offer: func(command) error {
				if leads {
					return nil
				}
				return errNoLeader
			}}
			refused := map[error]int{}
			p, waiter := stream.Proposal{Encoded: make([]byte, c.size)}, waiterFunc(func(_ any, err error) { refused[err]++ })
			fill := func() {
				t.Helper()
				for range c.room + 3 {
					h.propose(p, waiter)
				}
				if refused[replica.ErrOverloaded] != 3 || len(refused) != 1 || int(h.count.Load()) != c.room {
					t.Fatalf("%d wait, of %d; refused: %v", h.count.Load(), c.room, refused)
				}
				clear(refused)
			}
			fill()
			h.expire(time.Now().Add(2 * LeaderTimeout))
			if refused[replica.ErrUnavailable] != c.room {
				t.Fatalf("refused: %v", refused)
			}
			clear(refused)
			fill()
			leads = true
			h.flush()
			leads = false
			fill()
			h.close()
			h.propose(p, waiter)
			if refused[replica.ErrUnavailable] != c.room+1 || h.bytes != 0 {
				t.Fatalf("after the close %d bytes wait; refused: %v", h.bytes, refused)
			}
		})
	}
}

// A command that found the queue empty must not be offered after an earlier one has been requeued.
func TestNothingOvertakesAReturningCommand(t *testing.T) {
	q := &proposalQueue{setWaiting: func(bool) {}}
	back := make(chan struct{})
	q.offer = func(command) error {
		go func() {
			q.enqueue(command{order: 1})
			close(back)
		}()
		select {
		case <-back:
			t.Error("an earlier command is queued while a later one is offered")
		case <-time.After(50 * time.Millisecond):
		}
		return nil
	}
	q.propose(stream.Proposal{}, nil)
	<-back
}
