// Package wait polls for a condition in tests. A check returns nil once the condition holds, and otherwise an error
// that describes the current state. The last such error explains a timeout.
package wait

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// Timeout is the default limit. It is generous, because a passing test does not wait for it.
const Timeout = time.Minute

// For fails the test unless check succeeds within Timeout.
func For(t testing.TB, what string, check func() error) {
	t.Helper()
	Within(t, Timeout, what, check)
}

// Within fails the test unless check succeeds within limit.
func Within(t testing.TB, limit time.Duration, what string, check func() error) {
	t.Helper()
	if err := Poll(limit, check); err != nil {
		t.Fatalf("waiting for %s: %v", what, err)
	}
}

// True fails the test unless condition holds within Timeout.
func True(t testing.TB, what string, condition func() bool) {
	t.Helper()
	For(t, what, Holds(condition))
}

var errFalse = errors.New("the condition is false")

// Holds turns a condition into a check.
func Holds(condition func() bool) func() error {
	return func() error {
		if !condition() {
			return errFalse
		}
		return nil
	}
}

type permanent struct{ error }

// Abort marks an error from which a check cannot recover, so that polling ends immediately.
func Abort(err error) error { return permanent{err} }

// Poll calls check until it succeeds, aborts, or fails in a call that started after limit. The pause grows with the
// time waited and the cost of the check, so short waits are precise and long ones are cheap.
func Poll(limit time.Duration, check func() error) error {
	for start := time.Now(); ; {
		waited := time.Since(start)
		err := check()
		if err == nil {
			return nil
		}
		if p, ok := errors.AsType[permanent](err); ok {
			return p.error
		}
		if waited >= limit {
			return fmt.Errorf("timed out after %s: %w", limit, err)
		}
		cost := time.Since(start) - waited
		time.Sleep(min(time.Millisecond+waited/100+2*cost, 100*time.Millisecond))
	}
}
