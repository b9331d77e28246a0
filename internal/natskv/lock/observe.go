package lock

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv"
)

// Leader is the holder of a lock. The zero value means that there is none.
type Leader struct {
	Value string
	Token uint64
}

// Observe calls fn with the current leader and with every change, until ctx is done or fn fails.
func Observe(ctx context.Context, js natskv.API, bucket, key string, notify func(string), fn func(Leader) error) error {
	if err := checkKey(key); err != nil {
		return err
	}
	var b *natskv.Bucket
	if err := whileOpening(ctx, js, bucket, time.Time{}, notify, func() (err error) {
		b, err = openBucket(ctx, js, bucket)
		return err
	}); err != nil {
		return err
	}
	return observe(ctx, b, key, fn)
}

func observe(ctx context.Context, b *natskv.Bucket, key string, fn func(Leader) error) error {
	var watches sync.WaitGroup
	defer watches.Wait()
	watching, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	entries := make(chan *natskv.Entry)
	send := func(e *natskv.Entry) {
		if e != nil {
			select {
			case entries <- e:
			case <-watching.Done():
			}
		}
	}
	watches.Go(func() {
		b.FollowView(watching, key, func(s *natskv.Snapshot, err error) {
			if natskv.Denied(err) {
				stop(err)
			} else if err == nil {
				send(cmp.Or(s.Keys[key], &natskv.Entry{Key: key}))
			}
		})
		stop(nats.ErrConnectionClosed)
	})
	// Only an unleased lock needs its guard, which is a delete marker and so is in no view.
	followGuard := sync.OnceFunc(func() {
		watches.Go(func() {
			b.Follow(watching, natskv.WatchOptions{Filter: key + "._cleat.*"}, func(e *natskv.Entry, _ error) { send(e) })
		})
	})
	seen := map[string]sighting{key: {Entry: new(natskv.Entry)}, key + guardSuffix: {Entry: new(natskv.Entry)}}
	var shown *Leader
	var expires <-chan time.Time
	for {
		select {
		case e := <-entries:
			if old, ok := seen[e.Key]; ok && !old.Same(e) {
				seen[e.Key] = sighting{e, time.Now()}
			}
		case <-expires:
		case <-watching.Done():
			return cmp.Or(ctx.Err(), context.Cause(watching))
		}
		leader, left := observedLeader(seen[key], seen[key+guardSuffix])
		expires = nil
		if left > 0 {
			followGuard()
			expires = time.After(left)
		}
		if shown == nil || leader != *shown {
			shown = &leader
			if err := fn(leader); err != nil {
				return err
			}
		}
	}
}

// observedLeader returns the holder of a lock. For an unleased lock, it also returns the time left without a renewal.
func observedLeader(value, renewal sighting) (_ Leader, left time.Duration) {
	c := claimOf(value.Entry)
	if c.id == "" {
		return Leader{string(value.Value), value.Revision}, 0
	}
	left = time.Until(value.since.Add(c.ttl)) // The value may arrive before its guard.
	if g := guardOf(renewal.Entry); g.ID == c.id {
		left = time.Until(renewal.since.Add(g.TTL))
	}
	if left <= 0 {
		return Leader{}, 0
	}
	return Leader{string(value.Value), c.token}, left
}
