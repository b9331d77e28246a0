package backup

import (
	"context"
	"errors"
	"io/fs"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	requestsMax  = 32 // concurrent requests to a target
	readAttempts = 5
)

// forEach calls fn for 0 to n-1 on a bounded number of goroutines and waits for them.
func forEach(n, workers int, fn func(i int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range min(n, workers) {
		group.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				fn(i)
			}
		})
	}
	group.Wait()
}

// forEachUntil is like forEach, but stops at the first error and returns it.
func forEachUntil(ctx context.Context, n, workers int, fn func(ctx context.Context, i int) error) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	forEach(n, workers, func(i int) {
		if ctx.Err() != nil {
			return
		}
		if err := fn(ctx, i); err != nil {
			abort(err)
		}
	})
	return context.Cause(ctx)
}

// retryRead repeats a download that failed because of the network or the S3 server. The S3 client's own retries end
// once the response has begun.
func retryRead(ctx context.Context, read func() error) error {
	return natskv.Retry{Attempts: readAttempts, While: func(err error) bool {
		if errors.As(err, new(*cli.Error)) {
			return natskv.Recoverable(err)
		}
		return asDamage(err) == nil && !errors.As(err, new(*fs.PathError))
	}}.Do(ctx, read)
}
