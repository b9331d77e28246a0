package mirror

import (
	"runtime/debug"

	"github.com/cleatkv/cleat/internal/api"
)

var errPanicked = api.ErrStreamGeneral.With("the mirror or source stopped after an internal error; see the server's log")

// contain stops the copier after a panic in any of its goroutines or subscriptions. The stream's info shows the error,
// and the stream's next leader starts a new copier. It must be deferred directly.
func (c *copier) contain() {
	p := recover()
	if p == nil {
		return
	}
	c.to.svc.opts.Logger.Error("Mirror or source stopped because it panicked",
		"account", c.to.stream.Account(), "stream", c.to.stream.Name(), "origin", c.source.Name, "error", p, "stack", string(debug.Stack()))
	c.failed.Store(true)
	c.kick()
}
