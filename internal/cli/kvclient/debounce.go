package kvclient

import (
	"context"
	"sync"
	"time"
)

const (
	// debounceMax bounds the delay of an action, in debounce intervals, so that it still runs when changes never pause.
	debounceMax = 10

	retryPauseMin, retryPauseMax = time.Second, 30 * time.Second
	repeatEvery                  = time.Minute
)

// debouncer runs an action on the latest value of a watch, once the values have stopped changing.
type debouncer[T any] struct {
	quiet       time.Duration
	promptStart bool             // the first value is not delayed
	repeat      <-chan time.Time // repeats the last action; may be nil
	notify      func(string)     // receives each failure that differs from the previous one
}

// run returns when watch does. It retries a failed action with backoff. Neither a retry nor a repetition happens while a
// change is pending, because it would act on that change early.
func (d debouncer[T]) run(ctx context.Context, watch func(context.Context, func(T)) error, act func(T) error) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	changes := make(chan T, 1)
	watching.Go(func() {
		cancel(watch(ctx, func(latest T) {
			select {
			case <-changes: // The new value replaces it.
			default:
			}
			changes <- latest
		}))
	})

	var value T
	var due <-chan time.Time
	var limit time.Time // at which the pending action must run; zero if none is pending
	var pause time.Duration
	acted, failure := false, ""
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case value = <-changes:
			if limit.IsZero() {
				limit = time.Now().Add(debounceMax * d.quiet)
			}
			pause = 0
			if acted || !d.promptStart {
				due = time.After(min(d.quiet, time.Until(limit)))
				continue
			}
		case <-d.repeat:
			if !acted || due != nil {
				continue
			}
		case <-due:
		}
		due, limit, acted = nil, time.Time{}, true
		err := act(value)
		if err == nil || ctx.Err() != nil {
			failure = ""
			continue
		}
		pause = min(max(2*pause, retryPauseMin), retryPauseMax)
		due = time.After(pause)
		if err.Error() != failure {
			failure = err.Error()
			d.notify(failure)
		}
	}
}
