package direct

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/tenant"
)

// query is a parsed direct get.
type query struct {
	request   *api.MsgGetRequest // nil in the subject form
	last      string             // the subject, in that form
	readable  *subject.Selection // if not nil, the sender may read only these subjects
	noHeaders bool
	remaining bool // it asks for the remaining time of a key's latest entry
}

// many reports whether the answer is a series of messages.
func (q *query) many() bool {
	return q.request != nil && (len(q.request.MultiLast) > 0 || q.request.Batch > 0)
}

// scans reports whether the query may have to scan many messages, so that its cost grows with the stream's size.
func (q *query) scans() bool {
	if q.request == nil {
		return subject.HasWildcard(q.last)
	}
	return q.many() || subject.HasWildcard(q.request.LastFor) || subject.HasWildcard(q.request.NextFor)
}

// get holds the state of one direct get, from its arrival to its reply. These objects are pooled together with their
// callbacks, so that a get does not allocate.
type get struct {
	answer
	query
	asked broker.Msg // kept for forwarding, in case the local replica is removed

	// source is the state machine for which the ReadIndex was requested. It is saved because the local replica may be
	// replaced by one with less data before a worker runs the get.
	source *stream.Stream
	err    error // of the read index
	stale  bool  // none is needed
	retry  bool  // the key's TTL had run out, and the get is repeated after its expiry was decided
	skips  bool  // see cluster.Stream.DefersExpiry

	leaseAsked bool      // the get is repeated after the leader was asked about the key's lease
	lease      LeaseTime // the answer

	client  *broker.Client // the requester; nil if another server has forwarded the get
	claim   broker.Claim   // for a large reply
	resumed func()         // set while the get is repeated after its reply was deferred

	inBurst bool  // it shares its read index and its job with other gets
	held    int64 // its part of the stream's backlog; a burst holds that for its gets

	// met decides which of two goroutines completes the get. The goroutine that received the request sets it before
	// returning, and the ReadIndex callback sets it when it runs. The one that finds it already set completes the get.
	met atomic.Bool

	onIndex  func(error)
	onWorker func(*broker.Batch)
}

var gets sync.Pool

func newGet() *get {
	g, ok := gets.Get().(*get)
	if !ok {
		g = new(get)
		g.onIndex, g.onWorker = g.indexed, g.finish
	}
	return g
}

// cost returns what a get counts for in the stream's backlog.
func cost(m *broker.Msg) int64 {
	return tenant.ReadCost(len(m.Subject) + len(m.Reply) + len(m.Header) + len(m.Data))
}

// hold counts the get as waiting. It must precede the call that hands the get to another goroutine.
func (g *get) hold() {
	if g.held == 0 {
		g.held = cost(&g.asked)
		g.d.stream.Reads.Hold(g.held)
	}
}

func (g *get) unhold() {
	if g.held != 0 {
		g.d.stream.Reads.Release(g.held, g.err == nil)
		g.held = 0
	}
}

func (g *get) release() {
	g.unhold()
	g.endClaim()
	*g = get{onIndex: g.onIndex, onWorker: g.onWorker}
	gets.Put(g)
}

// read answers a query once the local replica has applied every write that was acknowledged before the query arrived.
// It answers on the calling goroutine if no waiting is needed, and otherwise on a worker.
func (d *Handler) read(m *broker.Msg, bounce func(), q query) {
	if m.Reply == "" {
		return
	}
	g := newGet()
	g.answer, g.query, g.stale = d.answerOne(m, bounce), q, d.mayBeStale(m)
	g.asked = broker.Msg{Subject: m.Subject, Reply: m.Reply, Header: bytes.Clone(m.Header), Data: bytes.Clone(m.Data)}
	g.client = m.Client
	if q.many() {
		g.op = opstats.Op{}
	}
	switch {
	case g.stale:
	case bounce != nil && d.stream.Leader() == 0: // Another replica may know a leader.
		g.refuse()
		return
	case !d.stream.Reads.Admit(m.Out, cost(m)):
		g.refuse()
		return
	case q.request == nil && bounce == nil && !q.scans() && d.mayJoinBurst(m):
		d.joinBurst(g, m.Out)
		return
	default:
		g.requestIndex()
		if !g.met.Load() { // Otherwise the index is already known.
			g.hold()
		}
		if !g.met.Swap(true) {
			return
		}
	}
	switch queue := &d.opts.Tenant.Gets; {
	case q.scans():
		g.enqueue()
	case queue.Bypass():
		g.finish(m.Out) // It contains its panics.
		queue.EndBypass()
	case !g.stale || d.stream.Reads.Admit(m.Out, cost(m)):
		g.hold() // The backlog slows down a client that outruns the workers.
		g.enqueue()
	default:
		g.refuse()
	}
}

func (g *get) requestIndex() {
	switch s, r := g.d.stream, g.request; {
	case r == nil:
		s.ReadKey(g.last, g.onIndex)
	case SkipsExpired(s.Machine(), r), len(r.MultiLast) > 0 && s.Machine().Skippable(false):
		s.ReadSkipping(r.LastFor, g.onIndex)
	default:
		s.ReadNewest(r.LastFor, g.onIndex)
	}
}

func (g *get) indexed(err error) {
	g.source, g.err = g.d.stream.Machine(), err
	if g.met.Swap(true) {
		g.enqueue()
	}
}

func (g *get) enqueue() {
	g.out = nil // The output batch belongs to the goroutine that received the request.
	queue := &g.d.opts.Tenant.Gets
	if g.scans() {
		queue = &g.d.opts.Tenant.Scans
		g.unhold() // Slow scans must not pause the clients that get single keys.
	}
	if !queue.Do(len(g.asked.Header)+len(g.asked.Data), g.onWorker) {
		g.refuse()
	}
}

func (g *get) refuse() {
	g.unavailable()
	g.release()
}

// abandon answers after a panic. The get is not returned to the pool.
func (g *get) abandon() {
	g.unhold()
	g.endClaim()
	g.unavailable()
}

// finish reads and answers.
func (g *get) finish(out *broker.Batch) {
	defer panics.ContainAnd(g.d.opts.Log, "direct get", g.abandon)
	g.out = out
	switch s := g.d.stream.Machine(); {
	case s == nil, !g.stale && s != g.source, g.err != nil && (g.d.stream.Leaving() || !g.d.stream.Readable()):
		g.passOn()
	case g.err != nil:
		g.unavailable()
	case g.request == nil:
		msg, ok, err := g.newest(s)
		if ok && !g.retry && g.d.stream.Expired(s, &msg) {
			if !g.stale {
				g.retryAfterExpiry()
				return
			}
			ok = false
		}
		if !g.single(s, &msg, ok, err) {
			return
		}
	case len(g.request.MultiLast) > 0:
		g.multiLast(s, g.request)
	case g.request.Batch > 0:
		g.batch(s, g.request)
	default:
		msg, ok, err := Lookup(s, g.request)
		if ok && g.readable != nil && !g.readable.Has(msg.Subject) {
			g.status("403 " + authz.NotReadable(g.d.stream.Name(), msg.Seq).Description)
			break
		}
		if !g.single(s, &msg, ok, err) {
			return
		}
	}
	g.release()
}

// newest finds the key's newest message, unless the get skips it because it is in the expiry backlog.
func (g *get) newest(s *stream.Stream) (msg storage.Message, ok bool, err error) {
	if !g.retry {
		g.skips = g.d.stream.DefersExpiry(g.last)
	}
	var expired func(*storage.Message) bool
	if g.skips {
		expired = s.ExpiryBacklog()
	}
	if g.inBurst {
		msg, ok, err = s.LastInBurst(g.last)
	} else {
		msg, ok, err = s.Last(g.last)
	}
	if ok && expired != nil && expired(new(msg)) { // The copy keeps msg off the heap.
		return storage.Message{}, false, nil
	}
	return msg, ok, err
}

// retryAfterExpiry repeats the get once the leader has decided whether its key has expired.
func (g *get) retryAfterExpiry() {
	g.retry = true
	g.hold()
	g.met.Store(true) // The callback owns the get.
	if g.skips {
		g.d.stream.MarkExpired(g.onIndex)
	} else {
		g.d.stream.ExpireKey(g.last, g.onIndex)
	}
}

// passOn sends the get to another server, because the local replica is gone or has stopped.
func (g *get) passOn() {
	f := g.d.opts.Forwarder
	if g.bounce != nil || f == nil || !f.forward(g.d.stream, &g.asked, attempt{begun: time.Now()}) {
		g.unavailable()
	}
}
