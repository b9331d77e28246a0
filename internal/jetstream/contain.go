package jetstream

import (
	"runtime/debug"

	"github.com/cleatkv/cleat/internal/api"
)

// A panic while a request is handled fails that request and not the server, which other accounts depend on. Each
// contain method must be deferred directly, or recover does not see the panic.

func (s *Service) logPanic(account, subject string, value any) {
	s.log.Error("Request handler panicked", "account", account, "subject", subject, "error", value, "stack", string(debug.Stack()))
}

// contain recovers from a panic in an API handler and replies with an error.
func (c *call) contain() {
	if p := recover(); p != nil {
		c.svc.logPanic(c.account.broker.Name(), c.subject(), p)
		c.refuse(api.ErrPanicked)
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
			err = api.ErrPanicked
		}
	}()
	return fn()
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
