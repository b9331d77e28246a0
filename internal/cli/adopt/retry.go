package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	// concurrency is the number of streams that are processed at a time.
	concurrency = 4
	// attemptsMax bounds the attempts of one step. An attempt may itself wait a minute or more for a server.
	attemptsMax = 18
)

// Each runs step for several streams at a time, and retries it while a server is unavailable.
func (m *Migration) Each(ctx context.Context, moves []*Move, step func(context.Context, *Move) error) error {
	return m.each(ctx, moves, func(ctx context.Context, i int) error { return step(ctx, moves[i]) })
}

func (m *Migration) each(ctx context.Context, moves []*Move, step func(ctx context.Context, i int) error) error {
	slots := make(chan struct{}, concurrency)
	errs := make([]error, len(moves))
	var group sync.WaitGroup
	for i, move := range moves {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			if err := m.retry(ctx, func(ctx context.Context) error { return step(ctx, i) }); err != nil {
				errs[i] = fmt.Errorf("%s: %w", move.Name, err)
			}
		})
	}
	group.Wait()
	return errors.Join(errs...)
}

// collect is like Migration.Each, for a step that returns a result. It returns the non-nil results of the steps that
// succeeded, in order.
func collect[T any](ctx context.Context, m *Migration, moves []*Move, step func(*Move, context.Context) (*T, error)) ([]*T, error) {
	results := make([]*T, len(moves))
	err := m.each(ctx, moves, func(ctx context.Context, i int) error {
		result, err := step(moves[i], ctx)
		if err == nil {
			results[i] = result
		}
		return err
	})
	return slices.DeleteFunc(results, func(r *T) bool { return r == nil }), err
}

// retry repeats step while a server is unavailable. Every step of a migration is idempotent.
func (m *Migration) retry(ctx context.Context, step func(context.Context) error) error {
	final := false // the error has a cause that only the operator can remove
	return natskv.Retry{
		Attempts: attemptsMax,
		While:    func(err error) bool { return !final && recoverable(err) },
		Retrying: func(err error) { m.Log("%v; retrying", err) },
	}.Do(ctx, func() error {
		err := m.whileConnected(ctx, step)
		known := m.Explain(err)
		if known == err && hasCode(err, codeNoCluster) {
			known = &cli.Error{Code: cli.ExitConflict, Err: err, Hints: []string{"a standalone server keeps one replica of each stream: --replicas 1"}}
		}
		if known == err && m.Replicas != 1 && outOfSpace(err) {
			known = &cli.Error{Code: cli.ExitGeneral, Err: err, Hints: []string{outOfSpaceHint}}
		}
		if final = known != err; final {
			return known
		}
		return m.newSession.Explain(err)
	})
}

// recoverable is natskv.Recoverable for errors that terse may have converted.
func recoverable(err error) bool {
	if reply, ok := errors.AsType[*apiError](err); ok && natskv.Recoverable((*jetstream.APIError)(reply)) {
		return true
	}
	return natskv.Recoverable(err)
}

// whileConnected runs step and cancels it if either connection is lost, because replies in flight will never arrive.
func (m *Migration) whileConnected(ctx context.Context, step func(context.Context) error) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	for name, s := range map[string]*Side{"new side": m.New, "old side": m.Old} { // order: irrelevant
		lost := s.Conn.StatusChanged(nats.RECONNECTING, nats.CLOSED)
		defer s.Conn.RemoveStatusListener(lost) // This closes the channel.
		go func() {
			if _, ok := <-lost; ok {
				stop(fmt.Errorf("%s: %w", name, nats.ErrDisconnected))
			}
		}()
	}
	err := step(ctx)
	if cause := context.Cause(ctx); err != nil && cause != nil {
		return cause
	}
	return err
}
