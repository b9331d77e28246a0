package cluster

import (
	"log/slog"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// The callbacks of requests run on goroutines that all accounts share: shards, the reconciler and the readers of peer
// connections. A panic in one fails that request only.

// errAdmissionPanicked is returned when validating a write panics. The write was certainly not executed, because
// validation runs before the command is proposed.
var errAdmissionPanicked = api.ErrStreamGeneral.With("internal error: the request was not executed; see the server's log")

// containedWaiter wraps a Waiter and recovers from its panics.
type containedWaiter struct {
	Waiter
	log *slog.Logger
}

func (w containedWaiter) Done(result any, err error) {
	defer panics.Contain(w.log, "command callback")
	w.Waiter.Done(result, err)
}

// admitContained is Stream.admit with panic recovery. Use it on goroutines that do not belong to the client that sent
// the write, so that a panic fails only that write.
func (s *Stream) admitContained(p *stream.Proposal) (settle func(result any, err error), refused *api.Error) {
	defer panics.ContainAnd(s.c.opts.Logger, "admission", func() { refused = errAdmissionPanicked })
	return s.admit(p)
}
