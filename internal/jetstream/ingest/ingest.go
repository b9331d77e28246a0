// Package ingest is the write path of a stream on the server that the publisher is connected to. It admits each
// publish, proposes it as a command and acknowledges the result:
//
//	Handler.publish -> admit -> cluster.Stream.Publish -> (commit, apply) -> publishWaiter.Done -> Acks
//
// Admission checks what only this server knows, such as the sender's permissions. Whatever depends on the stream's
// state is decided by package stream when the command is applied. Atomic and fast batches are buffered here and
// proposed as one command. Nothing blocks the publisher's goroutine, and a write whose outcome is unknown gets no reply.
package ingest

import (
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Options are what a Handler needs from its server.
type Options struct {
	Log        *slog.Logger        // with the account and the stream as fields
	Account    *broker.Account     // where publishes arrive and acknowledgements are sent
	Tenant     *tenant.Account     // bounds the account's open batches
	Acks       *Acks               // shared by all streams of the server
	Ops        *opstats.Counter    // counts the writes to keys
	Load       *opstats.Load       // counts them for this bucket
	Advisories *advisory.Publisher // announces abandoned batches
	Server     authz.Server        // names the domain, and finds the permissions of senders
	PayloadMax func() int          // returns the server's max_payload; may be nil

	// Ephemeral is called for each write of an ephemeral key, with its writer. It may be nil.
	Ephemeral func(*broker.Client, *cluster.Stream)

	// CheckLevel refuses a message that requires a higher API level than the cluster supports.
	CheckLevel func(*broker.Msg) *api.Error
	// Disabled reports whether the account has no JetStream.
	Disabled func() bool
	// CutOff reports whether a request must be refused because this server is cut off from the leader. It may be nil.
	CutOff func(*broker.Msg, *cluster.Stream) bool
}

// Handler receives the messages that are published to one stream. It runs on the publishers' goroutines, so its fields
// are immutable or safe for concurrent use unless noted.
type Handler struct {
	opts   Options
	stream *cluster.Stream
	bucket bool // the stream is a KV bucket

	// subs has one subscription for each subject of the configuration, in its order. Only Updated and Stop use it, and
	// they are not called concurrently.
	subs []*broker.Sub

	subjects atomic.Pointer[[]string] // those of subs, for rewrite

	// touchedBytes is the size of the largest recent result. Without a local replica, it stands for the size of a touched value.
	touchedBytes atomic.Int64

	// transform is the stream's, or nil. The state machine applies it; admission uses it to find the stored subject.
	transform atomic.Pointer[subject.Transform]

	// writes counts the bytes of proposals that have no result yet, and applies backpressure to publishers.
	//
	// Invariant: every Add is matched by one Finish in publishWaiter.Done.
	writes broker.WorkQueue

	held    heldAcks
	batches atomicBatches
	fast    fastBatches
	leases  leaseGate
}

// New returns the handler of a stream. The handler receives no messages until Updated is called.
func New(cs *cluster.Stream, o Options) *Handler {
	g := &Handler{opts: o, stream: cs}
	_, g.bucket = kv.BucketName(cs.Name())
	g.writes.Account, g.batches.h, g.fast.h = o.Account, g, g
	return g
}

// Updated makes the subscriptions those of the configuration. Those that stay are not interrupted.
func (g *Handler) Updated() {
	cfg := g.stream.Config()
	g.leases.configure(cfg)
	g.transform.Store(nil)
	if t := cfg.SubjectTransform; t != nil {
		if compiled, err := subject.NewTransform(t.Source, t.Destination); err == nil {
			g.transform.Store(compiled)
		}
	}
	want := cfg.Subjects
	if g.opts.Disabled() {
		want = nil
	}
	g.listen(want)
}

// listen subscribes to the subjects, and closes the other subscriptions. It runs on a goroutine that configures the
// streams of all accounts, so it must take linear time.
func (g *Handler) listen(subjects []string) {
	g.subjects.Store(&subjects)
	if slices.EqualFunc(g.subs, subjects, func(sub *broker.Sub, subj string) bool { return sub.Subject() == subj }) {
		return
	}
	bulk := g.opts.Account.Bulk()
	defer bulk.End()
	wanted := make(map[string]*broker.Sub, len(subjects))
	for _, subj := range subjects {
		wanted[subj] = nil
	}
	for _, sub := range g.subs {
		if _, ok := wanted[sub.Subject()]; ok {
			wanted[sub.Subject()] = sub
		} else {
			bulk.Close(sub)
		}
	}
	g.subs = make([]*broker.Sub, len(subjects))
	for i, subj := range subjects {
		if wanted[subj] == nil {
			wanted[subj] = bulk.SubscribeTraced(subj, g.bucket, g.publish)
		}
		g.subs[i] = wanted[subj]
	}
}

// LeaderChanged does nothing, because any server takes publishes and forwards them to the leader.
func (g *Handler) LeaderChanged() {}

// Applied does nothing; see ReleaseAcks.
func (g *Handler) Applied() {}

// Stop unsubscribes, drops the open batches and stops holding acknowledgements back.
func (g *Handler) Stop() {
	g.batches.stop()
	g.fast.stop()
	g.listen(nil)
	g.held.Lock()
	g.held.stopped = true
	g.held.Unlock()
	g.ReleaseAcks()
}

// publish admits a message and proposes it, or adds it to its batch. It runs on the publisher's goroutine.
func (g *Handler) publish(m *broker.Msg) {
	defer panics.ContainAnd(g.opts.Log, "publish", func() { g.refuse(m, api.ErrPanicked) })
	cfg := g.stream.Config()
	if m.Trace != nil {
		if m = g.trace(m); m == nil {
			return
		}
	}
	m, h, refused := g.admit(m, cfg)
	if refused == nil && !cfg.NoAck && g.opts.CutOff != nil && g.opts.CutOff(m, g.stream) {
		refused = g.stream.Refusal(cluster.ErrUnavailable)
	}
	if isFast(m.Reply) {
		g.fast.take(m, refused)
		return
	}
	if len(h.BatchID) > 0 && (cfg.AllowAtomicPublish || g.bucket) { // Otherwise the state machine refuses it.
		g.batches.take(m, &h, refused)
		return
	}
	w := publishWaiters.Get().(*publishWaiter)
	w.h, w.reply, w.trace = g, m.Reply, tracedMessageOf(m)
	if g.bucket {
		w.op = g.opts.Load.Begin(opstats.KindOf(kv.OperationFor(h.Marker)))
	}
	if refused != nil {
		w.Done(nil, refused)
		return
	}
	w.work = g.writes.Add(m.Out, len(m.Header)+len(m.Data))
	if g.bucket && string(h.ExpectedSubjectSeq) == api.Absent && len(h.BatchID) == 0 {
		g.create(m, w)
		return
	}
	g.stream.Publish(proposalOf(m), w)
}

// proposalOf returns the command that stores a message. It aliases the message.
func proposalOf(m *broker.Msg) *stream.Proposal {
	return &stream.Proposal{Subject: m.Subject, Header: m.Header, Data: m.Data}
}

// refuse replies with an error to a publish that will not be proposed.
func (g *Handler) refuse(m *broker.Msg, why *api.Error) {
	tracedMessageOf(m).refused(g, why)
	if m.Reply != "" && !g.stream.Config().NoAck {
		p := &api.PubAck{Stream: g.stream.Name(), Domain: g.opts.Server.Domain, Err: why}
		m.Respond(nil, p.AppendJSON(nil))
	}
}

// publishWaiter answers one publish, or the commit of an atomic batch. The cluster owns it from the proposal until it
// calls Done, exactly once and on any goroutine. Done returns it to the pool.
type publishWaiter struct {
	h     *Handler
	reply string         // "" if the publisher wants no acknowledgement
	op    opstats.Op     // zero unless the stream is a bucket
	trace *tracedMessage // nil unless the message is traced
	work  int64          // its share of h.writes; 0 if it was not proposed

	batch string // the id of the atomic batch that it commits, or ""
	count uint64 // the messages in that batch
}

var publishWaiters = sync.Pool{New: func() any { return new(publishWaiter) }}

// Done queues the acknowledgement of a result, which Acks.Send publishes later. An error reply is published
// immediately.
func (w *publishWaiter) Done(result any, err error) {
	h, reply, op := w.h, w.reply, w.op
	batch, count, trace := w.batch, w.count, w.trace
	if w.work != 0 {
		h.writes.Finish(w.work, err == nil)
	}
	*w = publishWaiter{}
	publishWaiters.Put(w)
	defer panics.Contain(h.opts.Log, "acknowledgement")
	if trace != nil {
		trace.done(h, result, err)
	}

	if c := h.stream.Config(); c.NoAck {
		reply = ""
	}
	p := api.PubAck{Stream: h.stream.Name(), Domain: h.opts.Server.Domain}
	if err != nil {
		p.Err = h.stream.Refusal(err)
		h.opts.Ops.Done(op, opstats.FailureOf(p.Err))
		if p.Err != nil && reply != "" {
			// Errors can be reported outside a shard's loop, where no Acks.Send would follow.
			h.opts.Account.Publish(nil, reply, "", nil, p.AppendJSON(nil))
		}
		return
	}
	r := result.(*stream.Result)
	h.opts.Ops.Done(op, opstats.ResultOf(r.Err))
	if reply == "" && r.Republish == nil {
		return
	}
	p.Seq, p.Duplicate, p.Value, p.Err = r.Seq, r.Duplicate, r.Value, r.Err
	if r.Err == nil {
		p.Batch, p.Count = batch, count
	}
	h.acknowledge(heldAck{reply: reply, ack: p, republish: r.Republish}, r.Far)
}
