package ingest

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// Answerer makes the replies to an increment or a touch. At most one of its methods is called, on any goroutine.
type Answerer interface {
	// Encode returns the reply to a successful request, which the Handler sends.
	Encode(*stream.Result) (block, data []byte)
	// Refuse sends the reply to a request that has had no effect.
	Refuse(*api.Error)
}

// Increment proposes the increment of a key; see rewrite. timed says that the cluster knows stream.KindTimedIncrement.
func (g *Handler) Increment(m *broker.Msg, q *api.IncrementRequest, timed bool, answer Answerer) {
	g.rewrite(m, api.ErrIncrementInvalid, 0, answer, func(block []byte) []byte {
		if timed {
			return stream.EncodeTimedIncrement(m.Subject, block, q.By(), q.IncrementOptions)
		}
		return stream.EncodeIncrement(m.Subject, block, q.By())
	})
}

// Touch proposes the touch of a key; see rewrite. The value counts toward backpressure, although the command lacks it.
func (g *Handler) Touch(m *broker.Msg, noValue bool, answer Answerer) {
	valueBytes := int(g.touchedBytes.Load())
	if local := g.stream.Machine(); local != nil {
		valueBytes = local.ValueBytes(m.Subject)
	}
	g.rewrite(m, api.ErrTouchInvalid, valueBytes, answer, func(block []byte) []byte { return stream.EncodeTouch(m.Subject, block, noValue) })
}

// rewrite proposes a command that stores a put whose value comes from the key's current one. m is that put, without its
// data. It passes the same admission, backpressure and acknowledgement queue as a published one. The caller has
// authorized the sender, and must be on its goroutine, which keeps the connection's writes in order.
func (g *Handler) rewrite(m *broker.Msg, invalid *api.Error, valueBytes int, answer Answerer, encode func(block []byte) []byte) {
	op := g.opts.Load.Begin(opstats.Put)
	refuse := func(why *api.Error) {
		g.opts.Ops.Done(op, opstats.FailureOf(why))
		if why != nil { // Otherwise the outcome is unknown.
			answer.Refuse(why)
		}
	}
	m, refused := g.admitRewrite(m, invalid)
	if refused != nil {
		refuse(refused)
		return
	}
	reply, command := m.Reply, encode(m.Header)
	work := g.writes.Add(m.Out, len(command)+valueBytes)
	g.stream.Propose(command, cluster.WaiterFunc(func(result any, err error) {
		g.writes.Finish(work, err == nil)
		if err != nil {
			refuse(g.stream.Refusal(err))
			return
		}
		r := result.(*stream.Result)
		g.opts.Ops.Done(op, opstats.ResultOf(r.Err))
		held := heldAck{republish: r.Republish} // Even a refused request may have stored an expiry marker.
		if r.Err != nil {
			answer.Refuse(r.Err)
		} else {
			g.touchedBytes.Store(max(int64(len(r.Value)), g.touchedBytes.Load()/8*7))
			held.reply, held.private = reply, new(privateReply)
			held.private.header, held.private.data = answer.Encode(r)
		}
		g.acknowledge(held, r.Far)
	}))
}

func (g *Handler) admitRewrite(m *broker.Msg, invalid *api.Error) (*broker.Msg, *api.Error) {
	cfg, subjects := g.stream.Config(), g.subjects.Load()
	if refused := cfg.CheckRewrite(invalid); refused != nil {
		return nil, refused
	}
	switch {
	case subjects == nil || len(*subjects) == 0: // The handler has no configuration yet, or has stopped.
		return nil, api.ErrUnavailable
	case !slices.ContainsFunc(*subjects, func(s string) bool { return subject.Match(s, m.Subject) }):
		return nil, invalid.With("the bucket's subjects do not include the key")
	}
	m, _, refused := g.admit(m, cfg)
	return m, refused
}
