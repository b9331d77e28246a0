package jetstream

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// ingest takes the publishes on a stream's subjects, makes commands of them, and answers when they
// are applied.
type ingest struct {
	h    *hosted
	subs []*broker.Sub

	// transform is the stream's, or nil. The state machine applies it; admission uses it to find the stored subject.
	transform atomic.Pointer[subject.Transform]

	batches atomicBatches
	fast    fastBatches
	leases  leaseGate
}

func newIngest(h *hosted) part {
	return &ingest{h: h, batches: atomicBatches{h: h}, fast: fastBatches{h: h}}
}

// Updated makes the subscriptions those of the configuration. Those that stay are not interrupted.
func (g *ingest) Updated() {
	cfg := g.h.stream.Config()
	g.leases.configure(cfg)
	g.transform.Store(nil)
	if t := cfg.SubjectTransform; t != nil {
		if compiled, err := subject.NewTransform(t.Source, t.Destination); err == nil {
			g.transform.Store(compiled)
		}
	}
	want := cfg.Subjects
	if g.h.disabled() {
		want = nil
	}
	g.listen(want)
}

// listen subscribes to the subjects, and closes the other subscriptions. It runs on a goroutine that configures the
// streams of all accounts, so it must take linear time.
func (g *ingest) listen(subjects []string) {
	if slices.EqualFunc(g.subs, subjects, func(sub *broker.Sub, subj string) bool { return sub.Subject() == subj }) {
		return
	}
	bulk := g.h.account.Bulk()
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
			wanted[subj] = bulk.SubscribeTraced(subj, g.publish)
		}
		g.subs[i] = wanted[subj]
	}
}

func (g *ingest) LeaderChanged() {}
func (g *ingest) Applied()       {}

func (g *ingest) Stop() {
	g.batches.stop()
	g.fast.stop()
	g.listen(nil)
}

// publish runs on the publisher's goroutine.
func (g *ingest) publish(m *broker.Msg) {
	defer g.contain(m)
	cfg := g.h.stream.Config()
	if m.Trace != nil {
		if m = g.trace(m); m == nil {
			return
		}
	}
	m, header, refused := g.admit(m, cfg)
	if isFast(m.Reply) {
		g.fast.take(m, refused)
		return
	}
	if len(header.BatchID) > 0 && cfg.AllowAtomicPublish { // Otherwise the stream refuses it.
		g.batches.take(m, string(header.BatchID), refused)
		return
	}
	w := publishWaiters.Get().(*publishWaiter)
	w.h, w.reply, w.trace = g.h, m.Reply, tracedMessageOf(m)
	if g.h.bucket {
		w.op = opstats.Begin(opstats.KindOf(kv.OperationOf(m.Header)))
	}
	if refused != nil {
		w.Done(nil, refused)
		return
	}
	w.work = g.h.writes.Add(m.Out, len(m.Header)+len(m.Data))
	g.h.stream.Publish(proposalOf(m), w)
}

// proposalOf is the command that stores a message, whose bytes it shares.
func proposalOf(m *broker.Msg) *stream.Proposal {
	return &stream.Proposal{Subject: m.Subject, Header: m.Header, Data: m.Data}
}

// refuse answers a publish that is not even proposed.
func (h *hosted) refuse(m *broker.Msg, why *api.Error) {
	tracedMessageOf(m).refused(h, why)
	if m.Reply != "" && !h.stream.Config().NoAck {
		p := &api.PubAck{Stream: h.stream.Name(), Domain: h.svc.opts.Domain, Err: why}
		m.Respond(nil, p.AppendJSON(nil))
	}
}

// publishWaiter answers one publish.
type publishWaiter struct {
	h     *hosted
	reply string
	op    opstats.Op
	batch string // that it has committed, of count messages
	count uint64
	trace *tracedMessage
	work  int64 // its share of h.writes; 0 if it was not proposed
}

var publishWaiters = sync.Pool{New: func() any { return new(publishWaiter) }}

// Done gathers the acknowledgement of an outcome; TurnEnd sends it.
func (w *publishWaiter) Done(result any, err error) {
	h, reply, op := w.h, w.reply, w.op
	batch, count, trace := w.batch, w.count, w.trace
	if w.work != 0 {
		h.writes.Finish(w.work, err == nil)
	}
	*w = publishWaiter{}
	publishWaiters.Put(w)
	defer panics.Contain(h.svc.log, "acknowledgement")
	if trace != nil {
		trace.done(h, result, err)
	}

	if c := h.stream.Config(); c.NoAck {
		reply = ""
	}
	p := api.PubAck{Stream: h.stream.Name(), Domain: h.svc.opts.Domain}
	if err != nil {
		p.Err = h.stream.Refusal(err)
		h.svc.ops.Done(op, opstats.FailureOf(p.Err))
		if p.Err != nil && reply != "" {
			// Not within a turn, perhaps.
			h.account.Publish(nil, reply, "", nil, p.AppendJSON(nil))
		}
		return
	}
	r := result.(*stream.Result)
	h.svc.ops.Done(op, opstats.ResultOf(r.Err))
	if reply == "" && r.Republish == nil {
		return
	}
	p.Seq, p.Duplicate, p.Value, p.Err = r.Seq, r.Duplicate, r.Value, r.Err
	if r.Err == nil {
		p.Batch, p.Count = batch, count
	}
	if r.Far {
		h.svc.replies.add(h.account, reply, &p, r.Republish)
		return
	}
	h.acknowledgeLater(lateAck{reply, p, r.Republish})
}

// lateAck is an acknowledgement that waits until the parts of the stream have heard of the change, watchers among them. The end of a turn of another
// owner of replicas sends whatever is in replies.
type lateAck struct {
	reply     string
	ack       api.PubAck
	republish []*stream.Republished
}

// lateAcks are those of one turn.
type lateAcks struct {
	sync.Mutex
	waiting []lateAck
	stopped bool // the stream is deleted: the parts hear of nothing more
}

func (h *hosted) acknowledgeLater(l lateAck) {
	h.late.Lock()
	h.late.waiting = append(h.late.waiting, l)
	stopped := h.late.stopped
	h.late.Unlock()
	if stopped {
		h.acknowledge()
	}
}

// acknowledge lets go of those that wait.
func (h *hosted) acknowledge() {
	h.late.Lock()
	defer h.late.Unlock()
	h.svc.replies.addAll(h.account, h.late.waiting)
	clear(h.late.waiting)
	h.late.waiting = h.late.waiting[:0]
}
