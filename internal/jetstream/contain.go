package jetstream

import (
	"runtime/debug"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
)

// A panic while a request is handled fails that request and not the server, which other accounts depend on. Each
// contain method must be deferred directly, or recover does not see the panic.

// errPanicked is the reply to a request whose handler has panicked. It calls the outcome unknown, because the handler
// may already have proposed a command.
var errPanicked = api.ErrStreamGeneral.With("internal error: the outcome of the request is unknown; see the server's log")

func (s *Service) logPanic(account, subject string, value any) {
	s.log.Error("Request handler panicked", "account", account, "subject", subject, "error", value, "stack", string(debug.Stack()))
}

// contain recovers from a panic in an API handler and replies with an error.
func (c *call) contain() {
	if p := recover(); p != nil {
		c.svc.logPanic(c.account.broker.Name(), c.subject(), p)
		c.refuse(errPanicked)
	}
}

// contained wraps fn with panic recovery, for a step of the request that runs on another goroutine.
func (c *call) contained(fn func()) func() {
	return func() {
		defer c.contain()
		fn()
	}
}

// containError runs fn and converts a panic into an error. The caller sends the reply.
func (c *call) containError(fn func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.svc.logPanic(c.account.broker.Name(), c.subject(), p)
			err = errPanicked
		}
	}()
	return fn()
}

// contain recovers from a panic during the parsing or validation of a published message, and replies with an error.
func (g *ingest) contain(m *broker.Msg) {
	if p := recover(); p != nil {
		g.h.svc.logPanic(g.h.account.Name(), m.Subject, p)
		g.h.refuse(m, errPanicked)
	}
}

// notify calls the given method on each component (part) of a stream. It recovers from a panic in one component, so
// that the others are still called and a deletion of the stream still completes.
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
