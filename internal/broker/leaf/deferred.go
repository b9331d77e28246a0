package leaf

import (
	"bytes"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// A request to this cluster's JetStream domain can arrive before this server knows the stream or consumer, if another
// server of the cluster has just created it. Such a message is deferred briefly instead of being dropped. Later
// messages to the same bucket or subject wait behind it, so that deferring never reorders them.

const (
	deferTimeout = 2 * time.Second
	deferredMax  = 256 // messages per connection; more are dropped
)

// deferredQueue holds a connection's deferred messages.
type deferredQueue struct {
	mu    sync.Mutex
	lanes map[string][]deferredMsg // by orderKey; the first message stays in its lane while it is being routed
	count int
}

type deferredMsg struct {
	broker.Arrival
	deadline time.Time
}

// orderKey groups the messages that must stay in order. Subjects of one bucket or object store share a key, and so do
// the extension requests that write to the bucket. Any other subject is its own key.
func (c *conn) orderKey(subj string) string {
	if bucket := c.perms.receiveKeys.Writes(subj); bucket != "" {
		return "$KV." + bucket
	}
	for _, prefix := range [...]string{"$KV.", "$OBJ."} {
		if rest, ok := strings.CutPrefix(subj, prefix); ok {
			bucket, _, _ := strings.Cut(rest, ".")
			return subj[:len(prefix)+len(bucket)]
		}
	}
	return subj
}

// routeOrDefer routes a message whose subject was rewritten by a mapping. It defers the message if the new subject has
// no subscriber yet, or if the message must stay behind one that is already deferred.
func (c *conn) routeOrDefer(m *broker.Arrival) {
	key := c.orderKey(m.Resolved)
	if c.deferred.push(key, m, false) {
		return
	}
	// If there is no subscriber yet, defer only requests and bucket writes. A bucket write is deferred even without a
	// reply subject, because it may belong to an atomic batch, whose commit would fail without it.
	expected := m.Reply != "" || key != m.Resolved
	if !c.route(&c.out, m) && expected && c.deferred.push(key, m, true) {
		c.svc.running.Go(func() { c.drainLane(key) })
	}
}

// push appends a copy of m to the lane for key, a FIFO of deferred messages that must stay in order. A missing lane is
// created only if create is set. push reports whether the lane exists.
func (q *deferredQueue) push(key string, m *broker.Arrival, create bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	lane, exists := q.lanes[key]
	if !exists && !create || q.count >= deferredMax {
		return exists
	}
	if q.lanes == nil {
		q.lanes = make(map[string][]deferredMsg)
	}
	d := deferredMsg{*m, time.Now().Add(deferTimeout)}
	d.Header, d.Data = bytes.Clone(m.Header), bytes.Clone(m.Data)
	q.lanes[key] = append(lane, d)
	q.count++
	return true
}

func (q *deferredQueue) first(key string) deferredMsg {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lanes[key][0]
}

// pop removes the first deferred message for key, and reports whether more follow.
func (q *deferredQueue) pop(key string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.count--
	lane := q.lanes[key]
	if len(lane) == 1 {
		delete(q.lanes, key)
		return false
	}
	lane[0] = deferredMsg{}
	q.lanes[key] = lane[1:]
	return true
}

// drainLane routes the deferred messages for key in order, each as soon as it has a subscriber.
func (c *conn) drainLane(key string) {
	var out broker.Batch
	for more := true; more; more = c.deferred.pop(key) {
		m := c.deferred.first(key)
		if c.awaitInterest(m.Resolved, m.deadline) {
			c.route(&out, &m.Arrival)
			out.Flush()
		}
	}
}

// awaitInterest reports whether the subject got a subscriber before the deadline, with the connection still open.
func (c *conn) awaitInterest(subj string, deadline time.Time) bool {
	ctx, done := context.WithDeadline(c.ctx, deadline)
	defer done()
	a := c.client.Account()
	defer a.WatchInterest(subj, "", func(has bool) {
		if has {
			done()
		}
	})()
	if !a.Interest(subj, "") {
		<-ctx.Done()
	}
	return !c.closing() && a.Interest(subj, "")
}
