package ingest

import (
	"errors"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream"
)

// tracedMessage is a traced message that a stream is about to store. It is nil for a message without a trace.
type tracedMessage struct {
	trace   *msgtrace.Trace
	subject string
	header  []byte
}

func tracedMessageOf(m *broker.Msg) *tracedMessage {
	if m.Trace == nil {
		return nil
	}
	return &tracedMessage{trace: m.Trace, subject: m.Subject, header: append([]byte(nil), m.Header...)}
}

// trace records that the stream has received a traced message. It returns the message to store, with tracing disabled
// so that later readers do not trace it again, or nil for a trace-only message.
func (g *Handler) trace(m *broker.Msg) *broker.Msg {
	m.Trace.Storing(g.stream.Name())
	if m.Trace.Only() {
		g.try(m)
		return nil
	}
	own := *m
	own.Header = msgtrace.Off(m.Header)
	return &own
}

// try handles a trace-only message, which asks whether the stream would store it. Preconditions such as an expected
// sequence depend on the stream's state, so try proposes a Raft command that evaluates them and stores nothing.
func (g *Handler) try(m *broker.Msg) {
	t := tracedMessageOf(m)
	own, h, refused := g.admit(m, g.stream.Config())
	switch {
	case refused != nil:
		t.refused(g, refused)
	case len(h.BatchID) > 0:
		t.done(g, nil, nil)
	default:
		g.stream.Propose(stream.EncodeTrial(own.Subject, own.Header, own.Data), &trialWaiter{g, t})
	}
}

// trialWaiter receives the outcome of a trace-only message.
type trialWaiter struct {
	h     *Handler
	trace *tracedMessage
}

func (w *trialWaiter) Done(result any, err error) { w.trace.done(w.h, result, err) }

// done records in the message's trace whether the stream stored it. If result and err are both nil, the message passed
// validation but was never proposed to Raft.
func (t *tracedMessage) done(h *Handler, result any, err error) {
	if t == nil {
		return
	}
	if err != nil {
		if why := h.stream.Refusal(err); why != nil {
			t.refused(h, why)
		}
		return // Else nobody knows.
	}
	r, _ := result.(*stream.Result)
	switch {
	case r == nil:
		t.trace.Stored(h.stream.Name(), t.subject, false)
	case r.Err != nil:
		t.refused(h, r.Err)
	case r.Duplicate:
		t.trace.NotStored(h.stream.Name(), "msgid is duplicate")
	default:
		name := stream.StoredAs(h.stream.Config(), t.subject, r.Seq)
		t.trace.Stored(h.stream.Name(), name, r.Seq == 0 || h.unwanted(name))
	}
}

func (t *tracedMessage) refused(h *Handler, why *api.Error) {
	if t != nil {
		t.trace.NotStored(h.stream.Name(), t.explain(why))
	}
}

// explain returns the text that nats-server puts into a trace for an error. That text differs from the error that the
// publisher receives.
func (t *tracedMessage) explain(why *api.Error) string {
	switch {
	case errors.Is(why, api.ErrExpectedStream):
		return why.Description
	case errors.Is(why, api.ErrWrongLastSequence):
		var last uint64
		if _, err := fmt.Sscanf(why.Description, "wrong last sequence: %d", &last); err != nil {
			break
		}
		if want := header.Get(t.header, header.ExpectedSubjectSeq); want != nil {
			return fmt.Sprintf("last sequence by subject mismatch: %s vs %d", want, last)
		}
		return fmt.Sprintf("last sequence mismatch: %s vs %d", header.Get(t.header, header.ExpectedSeq), last)
	}
	return why.Error()
}

// unwanted reports whether an interest stream would drop a message on the subject because no consumer wants it.
func (g *Handler) unwanted(subject string) bool {
	m := g.stream.Machine()
	return m != nil && g.stream.Config().Retention == api.InterestRetention && !m.Consumers().Wants(subject)
}
