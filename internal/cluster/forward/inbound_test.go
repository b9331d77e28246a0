package forward

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// The leader's server learns of the group between two commands.
func TestOrderWhenTheGroupBecomesKnown(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.nodes[1].router
		known := r.find
		r.find = func(uint64) *Route { return nil }
		w.propose(4, "ab")
		w.step()
		r.tick(time.Now())
		r.find = known
		w.run(time.Second)
		w.expect("ab", "ab", nil)
		w.run(ReplyTimeout)
		if len(r.unrouted.until) > 0 {
			t.Error("the refusal is never forgotten")
		}
	})
}

// interrupted is a group that calls a function instead of proposing a command.
type interrupted struct {
	Group
	during func(replica.Waiter)
}

func (g interrupted) Propose(_ uint64, _ stream.Proposal, w replica.Waiter) error {
	g.during(w)
	return nil
}

// An admitted command must reach the replica before an earlier one is returned to the sender. Otherwise the replica could
// be reelected and store the later command first.
func TestNothingOvertakesACommandThatGoesBack(t *testing.T) {
	w := newWorld(t)
	leader := w.nodes[1]
	w.propose(2, "ab")
	var first replica.Waiter
	leader.group = interrupted{leader, func(w replica.Waiter) { first = w }}
	w.step()
	back := make(chan struct{})
	leader.group = interrupted{leader, func(replica.Waiter) {
		go func() {
			leader.Requeue([][]byte{{'a'}}, []replica.Waiter{first})
			close(back)
		}()
		select {
		case <-back:
			t.Error("an earlier command has gone back while a later one is offered")
		case <-time.After(50 * time.Millisecond):
		}
	}}
	if err := leader.router.receiveCommand(2, peer.KindFenced, w.frames[0].payload); err != nil {
		t.Fatal(err)
	}
	<-back
}
