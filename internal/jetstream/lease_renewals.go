package jetstream

import (
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
	"github.com/cleatkv/cleat/internal/kv"
)

// renewalsRoute, followed by a bucket name, is the subject on which a server forwards a batch of lease renewals to the
// bucket's leader; see lease.EncodeRenewals.
const renewalsRoute = "CLEAT.LEASE.RENEWALS."

const (
	gatherMin   = 4 * time.Millisecond
	gatherMax   = 64 * time.Millisecond
	gatherProbe = 250 * time.Millisecond // interval between two attempts to switch batching on

	renewedBytes = 160 // the typical size of the reply to a client, for allocating buffers
)

// renewalQueue batches the lease renewals for one bucket that arrive at this server. A batch shares one request to the
// leader, one leadership confirmation, and one socket write per client. The goroutine wake-ups for those steps are most
// of a renewal's cost.
//
// Batching delays a renewal briefly, which helps only if more renewals arrive meanwhile. A client that renews many
// leases one after another would pay that delay for each, until its leases expired. The delay is therefore halved, and
// eventually dropped, whenever no renewal arrives in its second half.
type renewalQueue struct {
	mu      sync.Mutex
	waiting []leaseCall
	window  time.Duration // 0: a renewal is sent immediately
	first   time.Time     // arrival of waiting[0]
	last    time.Time     // the latest arrival
	probed  time.Time
}

func (q *renewalQueue) add(h *hosted, c leaseCall) {
	now := time.Now()
	q.mu.Lock()
	if q.window == 0 && now.Sub(q.last) < gatherMin && now.Sub(q.probed) > gatherProbe {
		q.window, q.probed = gatherMin, now
	}
	q.last = now
	if q.window == 0 {
		q.mu.Unlock()
		h.renew([]leaseCall{c})
		return
	}
	q.waiting = append(q.waiting, c)
	if len(q.waiting) == 1 {
		q.first = now
		time.AfterFunc(q.window, func() { q.flush(h) })
	}
	q.mu.Unlock()
}

func (q *renewalQueue) flush(h *hosted) {
	q.mu.Lock()
	all := q.waiting
	q.waiting = make([]leaseCall, 0, min(len(all), lease.RenewalsMax))
	if q.last.Sub(q.first) > q.window/2 {
		q.window = min(2*q.window, gatherMax)
	} else {
		q.window /= 2
		if q.window < gatherMin {
			q.window = 0
		}
	}
	q.mu.Unlock()
	for batch := range slices.Chunk(all, lease.RenewalsMax) {
		h.renew(batch)
	}
}

// renew submits renewals for the bucket to its leader as a batch, and replies to the clients.
func (h *hosted) renew(calls []leaseCall) {
	first := calls[0]
	defer first.contain()
	cs, svc, batch := h.stream, h.svc, renewalsOf(calls)
	here := func() { h.leases.Renew(batch, func() { answerRenewals(calls, batch) }) }
	switch {
	case svc.remote == nil || leadsHere(cs):
		here()
		return
	case cs.RefusalIfLost() != nil:
		for _, c := range calls {
			c.renewAtLeader()
		}
		return
	}
	fail := func(err *api.Error) {
		for _, c := range calls {
			c.refuse(err)
		}
	}
	bucket, _ := kv.BucketName(cs.Name())
	svc.remote.Do(&forward.Request{
		Route: cs.Route(), Account: cs.Account(), Subject: apiPrefix + renewalsRoute + bucket, Body: lease.EncodeRenewals(batch),
		Reads: true, Until: time.Now().Add(forward.LeaderTimeout + forward.ReadRetryAfter),
		Here: func() bool { return leadsHere(cs) }, Run: first.contained(here),
		Gone:   func() { fail(api.ErrStreamNotFound) },
		Failed: func() { fail(api.ErrUnavailable) },
		Answered: func(o forward.Outcome) {
			if o.Refused || !lease.DecodeOutcomes(o.Body, batch) {
				fail(api.ErrUnavailable)
				return
			}
			answerRenewals(calls, batch)
		},
	})
}

func renewalsOf(calls []leaseCall) []lease.Renewal {
	batch := make([]lease.Renewal, len(calls))
	for i, c := range calls {
		batch[i] = lease.Renewal{ID: c.name(), Scope: c.scope()}
	}
	return batch
}

// renewAtLeader handles a single renewal, forwarding it unbatched to the leader if necessary.
func (c leaseCall) renewAtLeader() {
	batch := renewalsOf([]leaseCall{c})
	remote := c.forwardable(batch[0].Scope)
	remote.atKeeper(func(k *lease.Keeper) {
		k.Renew(batch, func() { answerRenewals([]leaseCall{remote}, batch) })
	})
}

// renewals serves renewalsRoute.
func (c leaseCall) renewals() {
	batch, ok := lease.DecodeRenewals(c.body)
	if !ok {
		c.refuse(api.ErrBadRequest)
		return
	}
	c.atKeeper(func(k *lease.Keeper) {
		k.Renew(batch, func() { c.respondFar(lease.EncodeOutcomes(batch)) })
	})
}

// presence serves lease.PresenceRoute.
func (c *call) presence() {
	reply, ok := lease.AnswerPresence(c.svc.opts.Broker, c.body)
	if c.via == nil || !ok {
		c.refuse(api.ErrBadRequest)
		return
	}
	c.respondFar(reply)
}

// answerRenewals sends the replies, with one write to each client.
func answerRenewals(calls []leaseCall, batch []lease.Renewal) {
	var out broker.Batch
	defer out.Flush()
	kind := calls[0].header().Type
	replies := make([]byte, 0, len(batch)*renewedBytes)
	for i, r := range batch {
		c := calls[i]
		if r.Err != nil {
			c.refuse(r.Err)
			continue
		}
		start := len(replies)
		replies = appendRenewed(replies, kind, &r)
		b := slices.Clip(replies[start:])
		if c.via != nil {
			c.respondFar(b)
			continue
		}
		c.account.total.Add(1)
		if c.reply != "" {
			c.account.broker.PublishPrivate(&out, c.reply, "", nil, b)
		}
		c.audit(b)
	}
}

// appendRenewed appends the JSON of the api.LeaseResponse for a successful renewal. It avoids reflection, which would be the
// largest cost of a renewal in this package. The id is a valid lease id, so it needs no escaping.
func appendRenewed(b []byte, kind string, r *lease.Renewal) []byte {
	ttl, _ := api.ParseLeaseID(r.ID)
	b = append(append(b, `{"type":"`...), kind...)
	b = append(append(b, `","id":"`...), r.ID...)
	b = strconv.AppendInt(append(b, `","ttl":`...), int64(ttl), 10)
	b = strconv.AppendInt(append(b, `,"remaining":`...), int64(ttl), 10)
	b = strconv.AppendInt(append(b, `,"keys":`...), int64(r.Keys), 10)
	return append(b, '}')
}

func (c leaseCall) renew() {
	if _, ok := api.ParseLeaseID(c.name()); !ok {
		c.refuse(api.ErrLeaseMalformed)
		return
	}
	if h := c.svc.of(c.cs); h != nil && c.via == nil {
		h.renewals.add(h, c)
	} else {
		c.renewAtLeader()
	}
}
