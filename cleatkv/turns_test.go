package cleatkv_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

func TestConflictingTransactionsTakeTurns(t *testing.T) {
	const workers, each = 100, 2
	for name, change := range map[string]func(tx *cleatkv.Tx, worker int) error{
		"one total": func(tx *cleatkv.Tx, worker int) error {
			_, _ = tx.Get(fmt.Sprint("payment.", worker))
			tx.Put(fmt.Sprint("payment.", worker), nil)
			return errorOf(tx.Add("paid", 1))
		},
		"transfers in both directions": func(tx *cleatkv.Tx, worker int) error {
			return errors.Join(errorOf(tx.Add(fmt.Sprint("a", worker%3), -1)), errorOf(tx.Add(fmt.Sprint("a", (worker+1+worker%2)%3), 1)))
		},
		"each writes what the other reads": func(tx *cleatkv.Tx, worker int) error {
			_, _ = tx.Get(strconv.Itoa(worker % 2))
			tx.Put(strconv.Itoa(1-worker%2), nil)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "", jetstream.KeyValueConfig{Storage: jetstream.MemoryStorage})
			buckets := []*cleatkv.Bucket{r.b, must(cleatkv.Open(r.ctx, r.js, "B"))} // on two connections
			var runs atomic.Int64
			var running sync.WaitGroup
			for worker := range workers {
				running.Go(func() {
					for range each {
						check(buckets[worker/2%2].Update(r.ctx, func(tx *cleatkv.Tx) error {
							runs.Add(1)
							time.Sleep(time.Millisecond) // Without turns, the runs overlap on any machine.
							return change(tx, worker)
						}))
					}
				})
			}
			running.Wait()
			if runs.Load() > workers*each*5/2 {
				t.Errorf("%d transactions took %d runs", workers*each, runs.Load())
			}
		})
	}
}

// The first transaction loses a conflict, and blocks in its turn.
func TestTurnHoldsUpOnlyItsKeysAndOnlyBriefly(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	var runs atomic.Int64
	release, stuck := make(chan struct{}), make(chan error)
	go func() {
		stuck <- r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
			_, _ = tx.Get("shared")
			_, err := tx.Add("n", 1)
			switch runs.Add(1) {
			case 1:
				r.put("n", "10")
			case 2:
				<-release
			}
			return err
		})
	}()
	wait.True(t, "the second run", func() bool { return runs.Load() == 2 })
	add := func(ctx context.Context, key string, ran func()) error {
		return r.b.Update(ctx, func(tx *cleatkv.Tx) error {
			defer ran()
			_, _ = tx.Get("shared")
			return errorOf(tx.Add(key, 1))
		})
	}
	otherRuns := 0
	check(add(r.ctx, "other", func() { otherRuns++ }))
	if otherRuns != 1 {
		t.Errorf("a transaction that shares only a read ran %d times", otherRuns)
	}
	ctx, cancel := context.WithCancel(r.ctx)
	if err := add(ctx, "n", cancel); !errors.Is(err, context.Canceled) || errors.Is(err, cleatkv.ErrUnknownOutcome) {
		t.Errorf("a canceled waiter got %v", err)
	}
	check(add(r.ctx, "n", func() {}))
	close(release)
	check(<-stuck)
	if got := r.get("n"); got != "12" {
		t.Errorf("the counter is %s", got)
	}
}

// updateBehind runs fn in a transaction, and requires that it waits for the obstacle that its first run sets up.
func updateBehind(t *testing.T, fn func(b *cleatkv.Bucket, tx *cleatkv.Tx, block func(awaited func() bool, end func())) error) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	var awaited func() bool
	var end func()
	blocked, done := make(chan struct{}), make(chan error, 1)
	go func() {
		done <- r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
			return fn(r.b, tx, func(a func() bool, e func()) {
				awaited, end = a, e
				close(blocked)
			})
		})
	}()
	<-blocked
	wait.True(t, "the transaction to wait or end", func() bool { return awaited() || len(done) > 0 })
	if len(done) > 0 {
		t.Error("the transaction has not waited")
	}
	end()
	check(<-done)
}

func TestNewTransactionDoesNotOvertakeATurn(t *testing.T) {
	var first sync.Once
	updateBehind(t, func(_ *cleatkv.Bucket, tx *cleatkv.Tx, block func(func() bool, func())) error {
		_, err := tx.Add("n", 1)
		first.Do(func() { block(cleatkv.HoldTurn(tx)) })
		return err
	})
}

func TestGetOfManyKeysWaitsForRoomForItsReply(t *testing.T) {
	var first sync.Once
	updateBehind(t, func(b *cleatkv.Bucket, tx *cleatkv.Tx, block func(func() bool, func())) error {
		first.Do(func() { block(cleatkv.FillReplyWindow(b)) })
		return errorOf(tx.GetMany("a", "b"))
	})
}
