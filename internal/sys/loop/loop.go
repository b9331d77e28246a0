// Package loop has the waits that background goroutines share. Each ends when its context does.
package loop

import (
	"context"
	"iter"
	"time"
)

// Wake signals a channel with a buffer of one, without blocking. Signals that its reader has not seen yet are merged.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Sleep waits for d, and reports whether ctx is still live.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// Every yields the number of the round, from 0, after each interval and each signal of wake, which may be nil.
func Every(ctx context.Context, interval time.Duration, wake <-chan struct{}) iter.Seq[int] {
	return func(yield func(int) bool) {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for round := 0; ; round++ {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			case <-wake:
			}
			if !yield(round) {
				return
			}
		}
	}
}

// Await starts an asynchronous call, which must call done once, and returns its outcome or the error of ctx.
func Await(ctx context.Context, call func(done func(error))) error {
	outcome := make(chan error, 1)
	call(func(err error) { outcome <- err })
	select {
	case err := <-outcome:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
