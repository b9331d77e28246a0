package delivery

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// After a journal batch with an unknown outcome, a consumer confirms nothing until it has restarted from the log.
// Otherwise messages would be skipped, or redelivered after their acknowledgement was confirmed.
func TestConsumerStopsAtUnknownOutcome(t *testing.T) {
	g := bucket(t)
	for _, key := range []string{"a", "b", "c", "d"} {
		g.put(key)
	}
	c := g.durable("d")
	ch, acks := g.listen("P"), g.listen("A.>")
	unconfirmed := func(reply, inbox string) {
		t.Helper()
		g.account.Publish(nil, reply, inbox, nil, nil)
		select {
		case m := <-acks:
			t.Fatalf("confirmed: %+v", m)
		case <-time.After(200 * time.Millisecond):
		}
	}
	g.pull("d", ch)
	for clean := false; !clean; time.Sleep(time.Millisecond) { // Wait until the log has the delivery.
		c.mu.Lock()
		clean = !c.journal.inFlight && len(c.journal.next) == 0
		c.mu.Unlock()
	}

	// The next two deliveries are in a batch whose outcome is unknown.
	c.mu.Lock()
	c.journal.inFlight = true
	c.mu.Unlock()
	second, _, _, _ := g.pull("d", ch)
	g.pull("d", ch)
	g.set.reconciling.Lock() // The consumer is not replaced yet.
	unlock := sync.OnceFunc(g.set.reconciling.Unlock)
	defer unlock()
	c.mu.Lock()
	c.journal.sent, c.journal.next = c.journal.next, nil
	c.mu.Unlock()
	c.proposed(nil, errors.New("outcome unknown"))
	unconfirmed(second, "A.1")
	unlock()

	// The restarted consumer does not know these deliveries.
	for g.set.Get("d") == c || g.set.Get("d") == nil {
		time.Sleep(time.Millisecond)
	}
	unconfirmed(second, "A.2")
	for _, want := range []int{2, 3, 4} {
		reply, count, seq, _ := g.pull("d", ch)
		if seq != want || count != 1 {
			t.Errorf("message %d comes for the %dth time, want %d", seq, count, want)
		}
		g.account.Publish(nil, reply, "A.3", nil, nil)
		if m := <-acks; m.data != "" {
			t.Errorf("answer to an acknowledgement: %+v", m)
		}
	}
}

// A pull request from a leaf node can arrive before the interest in its reply subject. It is served when the interest
// arrives.
func TestPullBeforeInterest(t *testing.T) {
	g := bucket(t)
	g.durable("d")
	g.put("k")
	var out broker.Batch
	if g.account.DeliverFrom(&out, broker.Source{Cluster: "hub"}, "$JS.API.CONSUMER.MSG.NEXT.KV_b.d", "$JS.API.CONSUMER.MSG.NEXT.KV_b.d", "P.far", nil,
		[]byte(`{"batch":1,"expires":5000000000}`), true, nil) == 0 {
		t.Fatal("no subscriber for pull requests")
	}
	time.Sleep(20 * time.Millisecond)
	select {
	case m := <-g.listen("P.far"):
		if m.data != "v" {
			t.Errorf("got %+v", m)
		}
	case <-time.After(10 * time.Second):
		t.Error("no message arrived")
	}
}
