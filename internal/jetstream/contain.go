package jetstream

import (
	"runtime/debug"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
)

// A panic while a request is handled fails that request and not the server, which other accounts depend on. Each
// contain method must be deferred directly, or recover does not see the panic.

// errPanicked does not claim that the request had no effect, because the handler may have proposed a command.
var errPanicked = api.ErrStreamGeneral.With("internal error: the outcome of the request is unknown; see the server's log")

func (s *Service) logPanic(account, subject string, value any) {
	s.log.Error("Request handler panicked", "account", account, "subject", subject, "error", value, "stack", string(debug.Stack()))
}

// contain answers an API request whose handler panics.
func (c *call) contain() {
	if p := recover(); p != nil {
		c.svc.logPanic(c.account.broker.Name(), c.subject(), p)
		c.refuse(errPanicked)
	}
}

// contained returns fn for use as a step of the request on another goroutine.
func (c *call) contained(fn func()) func() {
	return func() {
		defer c.contain()
		fn()
	}
}

// containError runs a step of the request whose caller answers it, and returns a panic as an error.
func (c *call) containError(fn func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.svc.logPanic(c.account.broker.Name(), c.subject(), p)
			err = errPanicked
		}
	}()
	return fn()
}

// contain answers a publish that panics while it is parsed or admitted.
func (g *ingest) contain(m *broker.Msg) {
	if p := recover(); p != nil {
		g.h.svc.logPanic(g.h.account.Name(), m.Subject, p)
		g.h.refuse(m, errPanicked)
	}
}

// notify calls a method of each part of a stream. A panic in one part skips neither the others nor the stream's deletion.
func (h *hosted) notify(method func(part)) {
	for _, p := range h.parts {
		h.notifyOne(p, method)
	}
}

func (h *hosted) notifyOne(p part, method func(part)) {
	defer func() {
		if value := recover(); value != nil {
			h.svc.log.Error("Stream handler panicked",
				"account", h.stream.Account(), "stream", h.stream.Name(), "error", value, "stack", string(debug.Stack()))
		}
	}()
	method(p)
}

// contain answers a direct get that panics before it is read.
func (d *direct) contain(m *broker.Msg) {
	if p := recover(); p != nil {
		d.h.svc.logPanic(d.h.account.Name(), m.Subject, p)
		w := d.answerOne(m)
		w.unavailable()
	}
}

// contain answers a direct get that panics while it is read. The get does not return to the pool.
func (g *get) contain() {
	if p := recover(); p != nil {
		g.d.h.svc.logPanic(g.d.h.account.Name(), g.asked.Subject, p)
		g.unavailable()
	}
}
