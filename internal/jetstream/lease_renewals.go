package jetstream

import (
	"encoding/binary"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// renewalsRoute, followed by a bucket name, is the subject on which a server forwards a batch of lease renewals to the
// bucket's leader. It requires cluster format meta.FormatLeaseScopes.
//
//	request: | id | scope | ...                 each with a length uvarint
//	reply:   | error uvarint | keys uvarint | ...    the error is an index of renewalErrors
const renewalsRoute = "CLEAT.LEASE.RENEWALS."

var renewalErrors = []*api.Error{nil, api.ErrUnavailable, api.ErrLeaseNotFound, api.ErrLeaseUseDenied}

// renewal is a request to renew one lease, and then its outcome.
type renewal struct {
	id    string
	scope subject.Scope
	ttl   time.Duration // as the id states it; set only if call is
	call  *call         // nil if it came in a batch from another server

	err  *api.Error
	keys int
}

const (
	gatherMin   = 4 * time.Millisecond
	gatherMax   = 64 * time.Millisecond
	gatherProbe = 250 * time.Millisecond // interval between two attempts to switch batching on
	renewalsMax = 1024                   // in one batch

	// Typical sizes, for allocating buffers.
	renewalBytes = 22  // of a renewal in a request to the leader
	renewedBytes = 160 // of the reply to a client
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
	waiting []renewal
	window  time.Duration // 0: a renewal is sent immediately
	first   time.Time     // arrival of waiting[0]
	last    time.Time     // the latest arrival
	probed  time.Time
}

func (q *renewalQueue) add(h *hosted, r renewal) {
	now := time.Now()
	q.mu.Lock()
	if q.window == 0 && now.Sub(q.last) < gatherMin && now.Sub(q.probed) > gatherProbe {
		q.window, q.probed = gatherMin, now
	}
	q.last = now
	if q.window == 0 {
		q.mu.Unlock()
		h.renew([]renewal{r})
		return
	}
	if q.waiting = append(q.waiting, r); len(q.waiting) == 1 {
		q.first = now
		time.AfterFunc(q.window, func() { q.flush(h) })
	}
	q.mu.Unlock()
}

func (q *renewalQueue) flush(h *hosted) {
	q.mu.Lock()
	all := q.waiting
	q.waiting = make([]renewal, 0, min(len(all), renewalsMax))
	if q.last.Sub(q.first) > q.window/2 {
		q.window = min(2*q.window, gatherMax)
	} else if q.window /= 2; q.window < gatherMin {
		q.window = 0
	}
	q.mu.Unlock()
	for batch := range slices.Chunk(all, renewalsMax) {
		h.renew(batch)
	}
}

// renew submits a batch of renewals to the bucket's leader, and replies to the clients.
func (h *hosted) renew(batch []renewal) {
	defer batch[0].call.contain()
	cs, svc := h.stream, h.svc
	here := func() { h.leases.renew(batch, func() { answerRenewals(batch) }) }
	switch {
	case svc.remote == nil || leadsHere(cs):
		here()
		return
	case !svc.cluster.Understands(meta.FormatLeaseScopes) || refusalOfLost(cs) != nil:
		for _, r := range batch {
			leaseCall{r.call, cs}.renewAtLeader(r)
		}
		return
	}
	body := make([]byte, 0, len(batch)*renewalBytes)
	for _, r := range batch {
		body = fields.AppendBytes(fields.AppendBytes(body, r.id), string(r.scope))
	}
	fail := func(err *api.Error) {
		for _, r := range batch {
			r.call.refuse(err)
		}
	}
	bucket, _ := kv.BucketName(cs.Name())
	svc.remote.Do(&forward.Request{
		Route: cs.Route(), Account: cs.Account(), Subject: apiPrefix + renewalsRoute + bucket, Body: body, Reads: true,
		Until: time.Now().Add(forward.LeaderTimeout + forward.ReadRetryAfter),
		Here:  func() bool { return leadsHere(cs) }, Run: batch[0].call.contained(here),
		Gone:   func() { fail(api.ErrStreamNotFound) },
		Failed: func() { fail(api.ErrUnavailable) },
		Answered: func(o forward.Outcome) {
			if o.Refused || !decodeRenewed(o.Body, batch) {
				fail(api.ErrUnavailable)
				return
			}
			answerRenewals(batch)
		},
	})
}

// renewAtLeader handles a single renewal, forwarding it unbatched to the leader if necessary.
func (c leaseCall) renewAtLeader(r renewal) {
	far := c.forwardable(r.scope)
	r.call = far.call
	far.atKeeper(func(k *leaseKeeper, _ *stream.Stream) {
		batch := []renewal{r}
		k.renew(batch, func() { answerRenewals(batch) })
	})
}

// renewals serves renewalsRoute.
func (c leaseCall) renewals() {
	batch := make([]renewal, 0, min(len(c.body)/renewalBytes+1, renewalsMax))
	for d := (fields.Reader{B: c.body}); len(d.B) > 0; {
		if batch = append(batch, renewal{id: string(d.Bytes()), scope: subject.Scope(d.Bytes())}); d.Bad {
			c.refuse(api.ErrBadRequest)
			return
		}
	}
	c.atKeeper(func(k *leaseKeeper, _ *stream.Stream) {
		k.renew(batch, func() {
			reply := make([]byte, 0, 2*len(batch))
			for _, r := range batch {
				reply = binary.AppendUvarint(binary.AppendUvarint(reply, uint64(slices.Index(renewalErrors, r.err))), uint64(r.keys))
			}
			c.respondFar(reply)
		})
	})
}

// decodeRenewed reads the outcomes of a batch, and reports whether the reply is well-formed.
func decodeRenewed(reply []byte, batch []renewal) bool {
	d := fields.Reader{B: reply}
	for i := range batch {
		code := d.Uvarint()
		if code >= uint64(len(renewalErrors)) {
			return false
		}
		batch[i].err, batch[i].keys = renewalErrors[code], int(d.Uvarint())
	}
	return !d.Bad && len(d.B) == 0
}

// answerRenewals sends the replies, with one write to each client.
func answerRenewals(batch []renewal) {
	var out broker.Batch
	defer out.Flush()
	kind := batch[0].call.header().Type
	replies := make([]byte, 0, len(batch)*renewedBytes)
	for _, r := range batch {
		c := r.call
		if r.err != nil {
			c.refuse(r.err)
			continue
		}
		start := len(replies)
		replies = appendRenewed(replies, kind, &r)
		b := slices.Clip(replies[start:])
		if c.via != nil {
			c.respondFar(b)
			continue
		}
		if c.account.total.Add(1); c.reply != "" {
			c.account.broker.Publish(&out, c.reply, "", nil, b)
		}
		c.audit(b)
	}
}

// appendRenewed appends the JSON of the api.LeaseResponse for a successful renewal. It avoids reflection, which would be the
// largest cost of a renewal in this package. The id is a valid lease id, so it needs no escaping.
func appendRenewed(b []byte, kind string, r *renewal) []byte {
	b = append(append(b, `{"type":"`...), kind...)
	b = append(append(b, `","id":"`...), r.id...)
	b = strconv.AppendInt(append(b, `","ttl":`...), int64(r.ttl), 10)
	b = strconv.AppendInt(append(b, `,"remaining":`...), int64(r.ttl), 10)
	b = strconv.AppendInt(append(b, `,"keys":`...), int64(r.keys), 10)
	return append(b, '}')
}

// renew restarts the TTLs of a batch of leases and records each outcome. It calls done once the renewals are safe:
// neither this leader nor a later one can expire a renewed lease before its full TTL has passed.
func (k *leaseKeeper) renew(batch []renewal, done func()) {
	cs := k.h.stream
	m, term := cs.Machine(), cs.Term()
	finish := func(err error) {
		for i := range batch {
			if r := &batch[i]; err != nil {
				r.err = api.ErrUnavailable
			} else if l, ok := m.Leases().Get(r.id); !ok {
				r.err = api.ErrLeaseNotFound
			} else {
				r.keys = l.Keys
			}
		}
		done()
	}
	switch logged, leads := k.extend(m, term, batch); {
	case !leads:
		finish(cluster.ErrUnavailable)
	case len(logged) > 0:
		cs.ProposeIn(term, stream.EncodeLeases(stream.KindLeaseRenewed, logged...), cluster.WaiterFunc(func(_ any, err error) { finish(err) }))
	default:
		k.confirm(term, finish)
	}
}

// extend moves the deadlines of a batch forward. It returns the leases whose renewal must be committed to the Raft log
// before it is acknowledged.
func (k *leaseKeeper) extend(m *stream.Stream, term uint64, batch []renewal) (logged []string, leads bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if m == nil || !k.enter(term, m) {
		return nil, false
	}
	now := time.Now()
	for i := range batch {
		r := &batch[i]
		l, ok := m.Leases().Get(r.id)
		if r.err = nil; !ok {
			continue
		}
		switch d := k.deadline(&l, l.TTL, now); {
		case r.scope != "" && !m.Leases().Usable(r.id, r.scope):
			r.err = api.ErrLeaseUseDenied
		case d.ending:
			r.err = api.ErrUnavailable
		case planted.RenewalIgnored.On():
		case planted.RenewalUnrecorded.On():
			d.at = now.Add(l.TTL)
		default:
			d.at, d.renewed = now.Add(l.TTL), true
			// Renewals are normally kept only in memory, which is safe because a new leader restarts every lease's TTL.
			// But that happens at most stream.LeaseExtensionsMax times per lease. This lease has reached the limit, so
			// the renewal must be committed to the Raft log or a failover would lose it.
			if l.Extensions >= stream.LeaseExtensionsMax || l.Extensions == stream.LeaseExtensionsMax-1 && !k.tookOver {
				logged = append(logged, r.id)
			}
		}
	}
	return logged, true
}
