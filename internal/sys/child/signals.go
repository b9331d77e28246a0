package child

import (
	"context"
	"os"
	"os/signal"
)

// InterruptContext returns a context that is canceled by SIGINT, unless that signal is ignored.
func InterruptContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(os.Interrupt) {
		return context.WithCancel(ctx)
	}
	return signal.NotifyContext(ctx, os.Interrupt)
}
