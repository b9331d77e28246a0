package cleatkv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/natskv/lock"
)

// Lock is a held lock, or the leadership of an election. It renews itself until [Lock.Unlock].
type Lock struct {
	core   *lock.Lock
	ctx    *heldContext
	unlock func() error
}

// Lock waits for the lock that `cleat lock BUCKET KEY` takes. Waiters get it in order of arrival. A lock is not
// reentrant: each call is a contender of its own, also within one goroutine. If ctx ends first, the call gives up its
// place in the queue.
//
// A lock needs a key of its own, and never replaces data. While the key holds data, the call waits until the deadline
// of ctx. Its error then says so, and matches both [ErrConflict] and the error of ctx. Without a deadline, the call fails
// with [ErrConflict] after about five seconds, unless the data expires.
func (b *Bucket) Lock(ctx context.Context, key string, options ...HoldOption) (*Lock, error) {
	return b.acquire(ctx, key, processName(), lock.Forever, options)
}

// TryLock is like [Bucket.Lock], but fails with [ErrConflict] if the lock is held, and does not wait through an outage.
func (b *Bucket) TryLock(ctx context.Context, key string, options ...HoldOption) (*Lock, error) {
	return b.acquire(ctx, key, processName(), 0, options)
}

// Campaign waits until the caller is the leader, as `cleat elect` does. An election is a lock whose key holds the
// leader's value. [Lock.Unlock] resigns.
func (b *Bucket) Campaign(ctx context.Context, key, value string, options ...HoldOption) (*Lock, error) {
	return b.acquire(ctx, key, value, lock.Forever, options)
}

func processName() string {
	host, _ := os.Hostname() // The value only helps people to find the holder.
	return fmt.Sprintf("%s:%d", host, os.Getpid())
}

func (b *Bucket) acquire(ctx context.Context, key, value string, wait time.Duration, options []HoldOption) (*Lock, error) {
	action, ttl := "lock "+key, settingsOf(options).ttl
	if err := checkTTL(ttl); err != nil {
		return nil, failed(action, err)
	}
	core, err := lock.AcquireIn(ctx, b.core, lock.Options{Key: key, Value: []byte(value), TTL: ttl, Wait: wait})
	if err != nil {
		return nil, failed(action, err)
	}
	held := newHeldContext(ctx, action, func() error { return core.ErrAt(core.GiveUpAt()) })
	go func() {
		select {
		case <-core.Lost():
			held.lose(core.Err())
		case <-held.Done():
		}
	}()
	return &Lock{core: core, ctx: held, unlock: sync.OnceValue(func() error {
		lost := held.release()
		return cmp.Or(lost, failed("unlock "+key, core.Release()))
	})}, nil
}

// Context returns a context for the work under the lock. It is canceled when the lock is released or taken away, or has
// not been renewed for three quarters of its TTL. The work then has the last quarter to stop. After a loss,
// [context.Cause] matches [ErrLost].
func (l *Lock) Context() context.Context { return l.ctx }

// Token returns the fencing token, which is higher than that of every earlier holder. A paused process can act after
// its lock has passed on, so another system should reject a token that is lower than one it has seen.
func (l *Lock) Token() uint64 { return l.core.Token }

// Fence makes a transaction in the lock's bucket commit only while the lock is held. Otherwise it fails with [ErrLost].
//
// After [ErrUnknownOutcome], the transaction may still be applied, but not after a later write of one of its keys. To
// ensure that, it takes one more round trip if it writes keys that it has not read. If other clients keep changing those,
// an unknown outcome ends the lock instead.
func (l *Lock) Fence() UpdateOption {
	return optionFunc(func(s *settings) { s.fences = append(s.fences, l) })
}

// Unlock releases the lock. Call it when the work has stopped, also after a loss, for which it returns [ErrLost]. If
// it cannot reach the bucket, it fails and keeps trying in the background. Further calls return the same result.
func (l *Lock) Unlock() error { return l.unlock() }

// Leader is the leader of an election, or the holder of a lock. Token is 0 if there is none.
type Leader struct {
	Value string
	Token uint64
}

// Observe yields the current leader and then each change, until ctx ends. During an outage it yields nothing, so the
// last leader may be outdated. An error is the last result.
func (b *Bucket) Observe(ctx context.Context, key string) iter.Seq2[Leader, error] {
	return sequence("observe "+key, func(emit func(Leader) error) error {
		err := lock.Observe(ctx, b.api, b.core.Name, key, func(string) {}, func(l lock.Leader) error { return emit(Leader(l)) })
		if err != nil && errors.Is(err, ctx.Err()) {
			return &failure{"observe " + key, nil, err}
		}
		return err
	})
}

// heldContext is the context of a lock or a lease.
type heldContext struct {
	context.Context
	cancel  context.CancelCauseFunc
	name    string
	expired func() error
}

func newHeldContext(parent context.Context, name string, expired func() error) *heldContext {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(parent))
	return &heldContext{ctx, cancel, name, expired}
}

// Err reads the clock, because the caller may run before the timer does when a paused process continues.
func (c *heldContext) Err() error {
	if c.Context.Err() == nil {
		if err := c.expired(); err != nil {
			c.lose(err)
		}
	}
	return c.Context.Err()
}

func (c *heldContext) lose(cause error) { c.cancel(&failure{c.name, ErrLost, cause}) }

// release cancels the context, and returns the loss that came first, if any. It must be called only once.
func (c *heldContext) release() (lost error) {
	if c.Err() != nil {
		lost = context.Cause(c)
	}
	c.cancel(nil)
	return lost
}
