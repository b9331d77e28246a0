package dial

import (
	"context"
	"io"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// SilentDelay is how long a candidate that has not answered delays the next one.
	SilentDelay = 250 * time.Millisecond

	// retryDelay is how long silent candidates delay another attempt at one that has failed. It is also the head start
	// that distant servers have over the server that a connection wants to leave.
	retryDelay = time.Second
)

// field describes the candidates of a race, which are numbered from 0.
type field struct {
	fresh int  // how many start in order; the race is lost when each of these has failed
	tried int  // how many follow them, and start only after retryDelay
	retry bool // a candidate that fails starts again after retryDelay
}

// race returns the first candidate for which try succeeds, or -1 and the error of each fresh candidate. A candidate starts
// when an earlier one fails, or after SilentDelay, and the earlier ones keep running. Nothing waits for the losers, because
// a user's dialer cannot be canceled; their results are closed.
func race[T io.Closer](ctx context.Context, f field, try func(context.Context, int) (T, error)) (winner int, won T, failures []error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		candidate int
		value     T
		err       error
	}
	results := make(chan result)
	run := func(i int, after time.Duration) {
		if after > 0 && !loop.Sleep(ctx, after) {
			return
		}
		value, err := try(ctx, i)
		select {
		case results <- result{i, value, err}:
		case <-ctx.Done():
			if err == nil {
				value.Close()
			}
		}
	}
	for i := range f.tried {
		go run(f.fresh+i, retryDelay+time.Duration(i)*SilentDelay)
	}
	failures = make([]error, f.fresh)
	next := time.NewTimer(0)
	defer next.Stop()
	for started, failed := 0, 0; failed < f.fresh; {
		select {
		case <-ctx.Done():
			return -1, won, failures
		case <-next.C:
			if started < f.fresh {
				go run(started, 0)
				started++
				next.Reset(SilentDelay)
			}
		case r := <-results:
			if r.err == nil {
				return r.candidate, r.value, nil
			}
			if r.candidate < f.fresh && failures[r.candidate] == nil {
				failures[r.candidate] = r.err
				failed++
				next.Reset(0)
			}
			if f.retry {
				go run(r.candidate, retryDelay)
			}
		}
	}
	return -1, won, failures
}
