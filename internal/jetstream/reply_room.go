package jetstream

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// repeatablePrefixes name the requests that can have a large reply, and may be handled twice. Any other reply is sent
// when it is ready, within the broker's last bound.
var repeatablePrefixes = []string{
	"STREAM.MSG.GET.", "STREAM.INFO.", "STREAM.NAMES", "STREAM.LIST", "CONSUMER.NAMES.", "CONSUMER.LIST.", "CLEAT.LEASE.LIST.",
	api.RangeSubject, api.ReadAtSubject,
}

// readQueuedMax is how long a forwarded read may wait for a worker. Its answer must arrive within forward.LeaderTimeout.
const readQueuedMax = forward.LeaderTimeout / 3 * 2

// replyRoom is a call's claim on memory for its reply.
type replyRoom struct {
	claim   broker.Claim
	resumed func() // set while the call is repeated after its reply was deferred
}

// admit reports whether a reply may be sent now. Otherwise the call is repeated or refused later.
func (c *call) admit(reply []byte) bool {
	if c.refused || !c.repeatable() || c.room.claim.Admit(c.account.broker, c.reply, reply) {
		return true
	}
	c.room.end()
	c.account.total.Add(^uint64(0)) // A call counts when it is answered.
	c.out = nil
	request := broker.Request{
		From: c.by.Client, Reply: c.reply, Bytes: len(c.reply) + len(c.body) + len(c.request.Header),
		Retry: func(done func()) {
			c.room.resumed = done
			c.later(c.again)
		},
		Refuse: func() { c.refuse(api.ErrTooManyRequests) },
	}
	if !c.room.claim.Defer(c.account.broker, request) {
		request.Refuse()
	}
	return false
}

func (c *call) repeatable() bool {
	named := func(prefix string) bool { return strings.HasPrefix(c.route.subject, prefix) }
	return !c.request.Declare && slices.ContainsFunc(repeatablePrefixes, named)
}

func (r *replyRoom) end() {
	r.claim.Release()
	if r.resumed != nil {
		r.resumed()
		r.resumed = nil
	}
}

// enqueue gives a step of the call to a worker, and reports whether the queue had room. A read that has memory reserved for
// its reply goes first. One that its sender has given up is skipped, or an overloaded server would answer only those.
func (c *call) enqueue(step func()) bool {
	queue, queued := &c.tenant().Requests, time.Now()
	run := func(*broker.Batch) {
		late := time.Since(queued) > readQueuedMax && c.repeatable()
		if late && (c.via != nil || !c.account.broker.Interest(c.reply, "")) {
			c.refuse(api.ErrTooManyRequests)
			return
		}
		step()
	}
	if c.room.resumed != nil {
		return queue.DoFirst(len(c.body), run)
	}
	return queue.Do(len(c.body), run)
}

// awaitClaim blocks until a chunk of a backup may be sent.
func awaitClaim(ctx context.Context, claim *broker.Claim, a *broker.Account, to string, chunk []byte) error {
	if claim.Admit(a, to, chunk) {
		return nil
	}
	for began := time.Now(); !claim.Renew(a, to); {
		if !loop.Sleep(ctx, broker.ClaimPoll(time.Since(began))) {
			return ctx.Err()
		}
	}
	return nil
}
