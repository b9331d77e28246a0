package loop

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestEvery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		wake, begun := make(chan struct{}, 1), time.Now()
		Wake(wake)
		Wake(wake)
		var at []time.Duration
		for round := range Every(ctx, time.Second, wake) {
			if round != len(at) {
				t.Errorf("round %d follows %d others", round, len(at))
			}
			at = append(at, time.Since(begun))
		}
		if want := []time.Duration{0, time.Second, 2 * time.Second}; !slices.Equal(at, want) {
			t.Errorf("rounds at %v, want %v", at, want)
		}
	})
}

func TestWaitsEndWithTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := Await(ctx, func(done func(error)) { done(io.EOF) }); !errors.Is(err, io.EOF) {
			t.Errorf("the outcome is %v", err)
		}
		if !Sleep(ctx, time.Second) || Sleep(ctx, time.Hour) {
			t.Error("only the sleep that outlasts the context must fail")
		}
		if err := Await(ctx, func(func(error)) {}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a call without an outcome returns %v", err)
		}
	})
}
