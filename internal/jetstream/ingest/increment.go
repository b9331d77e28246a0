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

// Answerer makes the replies to an increment. At most one of its methods is called, on any goroutine.
type Answerer interface {
	// Encode returns the reply to a successful increment, which the Handler sends.
	Encode(*stream.Result) []byte
	// Refuse sends the reply to an increment that has had no effect.
	Refuse(*api.Error)
}

// Increment proposes the increment of a key. m is the put that will store the result, without its data. It passes the
// same admission, backpressure and acknowledgement queue as a published one. The caller has authorized the sender, and
// must be on its goroutine, which keeps the connection's writes in order.
func (g *Handler) Increment(m *broker.Msg, amount int64, answer Answerer) {
	op := opstats.Begin(opstats.Put)
	refuse := func(why *api.Error) {
		g.opts.Ops.Done(op, opstats.FailureOf(why))
		if why != nil { // Otherwise the outcome is unknown.
			answer.Refuse(why)
		}
	}
	m, refused := g.admitIncrement(m)
	if refused != nil {
		refuse(refused)
		return
	}
	reply, command := m.Reply, stream.EncodeIncrement(m.Subject, m.Header, amount)
	work := g.writes.Add(m.Out, len(command))
	g.stream.Propose(command, cluster.WaiterFunc(func(result any, err error) {
		g.writes.Finish(work, err == nil)
		if err != nil {
			refuse(g.stream.Refusal(err))
			return
		}
		r := result.(*stream.Result)
		g.opts.Ops.Done(op, opstats.ResultOf(r.Err))
		held := heldAck{republish: r.Republish} // Even a refused increment may have stored an expiry marker.
		if r.Err != nil {
			answer.Refuse(r.Err)
		} else {
			held.reply, held.private = reply, answer.Encode(r)
		}
		g.acknowledge(held, r.Far)
	}))
}

func (g *Handler) admitIncrement(m *broker.Msg) (*broker.Msg, *api.Error) {
	cfg, subjects := g.stream.Config(), g.subjects.Load()
	if refused := cfg.CheckIncrement(); refused != nil {
		return nil, refused
	}
	switch {
	case subjects == nil || len(*subjects) == 0: // The handler has no configuration yet, or has stopped.
		return nil, api.ErrUnavailable
	case !slices.ContainsFunc(*subjects, func(s string) bool { return subject.Match(s, m.Subject) }):
		return nil, api.ErrIncrementInvalid.With("the bucket's subjects do not include the key")
	}
	m, _, refused := g.admit(m, cfg)
	return m, refused
}
