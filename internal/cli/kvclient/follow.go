package kvclient

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// debounceMax bounds the delay of an action, in debounce intervals, so that it still runs when changes never pause.
	debounceMax = 10

	retryPause = time.Second
	rescanMax  = time.Minute
)

// Follower watches keys of a bucket and runs an action when they change. It continues across server outages until its
// context ends.
type Follower struct {
	Client
	Bucket, Filter string
	Debounce       time.Duration     // how long the keys must be unchanged before an action
	SkipInitial    bool              // the keys that exist at the start are not a change
	SkipDeletes    bool              // deletes and purges are not a change
	Notify         func(text string) // reports outages to the user

	always bool // the first view counts as a change even if it is empty
}

func (f *Follower) open(ctx context.Context) (*natskv.Bucket, error) {
	if !kv.ValidPattern(f.Filter) {
		return nil, Explain(jetstream.ErrInvalidKey, f.Bucket, f.Filter)
	}
	b, err := f.OpenPatiently(ctx, f.Bucket, f.Notify)
	return b, Explain(err, f.Bucket, f.Filter)
}

// OnChange calls fn with the revision of the latest change, after each burst of changes. Calls never overlap, and a
// change during a call causes another.
func (f *Follower) OnChange(ctx context.Context, fn func(revision uint64)) error {
	b, err := f.open(ctx)
	if err != nil {
		return err
	}
	return f.run(ctx, b, nil, func(revision uint64) error { fn(revision); return nil })
}

// OnSnapshot calls fn with all matching keys, at the start and whenever they may have changed. It rereads the keys from
// one consistent view for each call, because applying the watch's updates one by one would expose partial transactions.
// An error from the first call ends OnSnapshot, and later failures are retried.
func (f *Follower) OnSnapshot(ctx context.Context, fn func(keyfile.Keys) error) error {
	b, err := f.open(ctx)
	if err != nil {
		return err
	}
	snapshot := func(uint64) error {
		keys := keyfile.Keys{}
		err := b.Scan(ctx, natskv.WatchOptions{Filter: f.Filter}, func(e *natskv.Entry) {
			if e.Exists() {
				keys[e.Key] = e.Value
			} else {
				delete(keys, e.Key)
			}
		})
		if err != nil {
			return err
		}
		return fn(keys)
	}
	if err := snapshot(0); err != nil {
		return Explain(err, f.Bucket, f.Filter)
	}
	// Also reread the keys periodically, because a watch does not report keys that expire without a delete marker or
	// that a stream purge removes.
	interval := rescanMax
	if ttl := b.Info.Config.MaxAge; ttl > 0 {
		interval = min(max(ttl/10, time.Second), rescanMax)
	}
	rescan := time.NewTicker(interval)
	defer rescan.Stop()
	f.always = true // The keys may have been deleted since the first snapshot.
	return f.run(ctx, b, rescan.C, snapshot)
}

// run calls act after the watched keys change and on every tick. If act fails, run retries it.
func (f *Follower) run(ctx context.Context, b *natskv.Bucket, tick <-chan time.Time, act func(revision uint64) error) error {
	var watch sync.WaitGroup
	defer watch.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var revision atomic.Uint64
	changed := make(chan struct{}, 1)
	watch.Go(func() {
		cancel(f.watch(ctx, b, func(latest uint64) {
			revision.Store(latest)
			loop.Wake(changed)
		}))
	})

	var due <-chan time.Time
	var latest time.Time // at which the pending action must run; zero if none is pending
	failing := false
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
			if latest.IsZero() {
				latest = time.Now().Add(debounceMax * f.Debounce)
			}
			due = time.After(min(f.Debounce, time.Until(latest)))
			continue
		case <-tick:
		case <-due:
		}
		due, latest = nil, time.Time{}
		err := act(revision.Load())
		if err != nil && ctx.Err() == nil {
			due = time.After(retryPause)
			if !failing {
				f.Notify(fmt.Sprintf("update failed, will retry: %v", err))
			}
		}
		failing = err != nil
	}
}

// watch calls changed for every change, until it meets an error that cannot be retried. After an outage, it compares
// the bucket's current keys with those that it saw before, and calls changed only if they differ.
func (f *Follower) watch(ctx context.Context, b *natskv.Bucket, changed func(revision uint64)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	type version struct {
		revision uint64
		created  int64 // distinguishes the revisions of a recreated bucket
	}
	known, view := map[string]version{}, map[string]version{} // view is nil after the initial view
	var last uint64
	started, failing := false, false
	b.Follow(ctx, natskv.WatchOptions{Filter: f.Filter, NoValues: true}, func(e *natskv.Entry, err error) {
		switch {
		case err != nil:
			if denied := f.Explain(err); !started && cli.ExitCode(denied) == cli.ExitAuth {
				cancel(denied)
			} else if !failing {
				f.Notify(fmt.Sprintf("cannot watch %s > %s, will retry: %v", f.Bucket, f.Filter, err))
			}
			view, last, failing = map[string]version{}, 0, true
		case e == nil:
			differs := !f.SkipDeletes && len(view) != len(known)
			for key, v := range view { // order: any difference counts
				differs = differs || known[key] != v
			}
			if differs && (started || !f.SkipInitial) || !started && f.always {
				changed(last)
			}
			if failing {
				f.Notify(fmt.Sprintf("watching %s > %s again", f.Bucket, f.Filter))
			}
			known, view, started, failing = view, nil, true, false
		default:
			keys := known
			if view != nil {
				keys = view
			}
			if last = e.Revision; e.Exists() {
				keys[e.Key] = version{e.Revision, e.Created.UnixNano()}
			} else {
				delete(keys, e.Key)
			}
			if view == nil && (e.Exists() || !f.SkipDeletes) {
				changed(last)
			}
		}
	})
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return nats.ErrConnectionClosed
}
