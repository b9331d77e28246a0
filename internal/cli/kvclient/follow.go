package kvclient

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// debounceMax bounds the delay of an action, in debounce intervals, so that it still runs when changes never pause.
	debounceMax = 10

	retryPause  = time.Second
	repeatEvery = time.Minute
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

	failing bool // see report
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
	watch := func(ctx context.Context, changed func(uint64)) error { return f.watch(ctx, b, changed) }
	return f.run(ctx, watch, nil, func(revision uint64) error { fn(revision); return nil })
}

// OnSnapshot calls fn with all matching keys and the revision of their latest change: at the start, after each burst of
// changes, and once a minute, so that fn can repair its output. The keys never show a partial transaction. An error
// from the first call ends OnSnapshot, and later failures are retried.
func (f *Follower) OnSnapshot(ctx context.Context, fn func(keys keyfile.Keys, revision uint64) error) error {
	b, err := f.open(ctx)
	if err != nil {
		return err
	}
	show := func(s *natskv.Snapshot) error {
		if s == nil {
			return nil
		}
		keys := make(keyfile.Keys, len(s.Keys))
		for key, e := range s.Keys { // order: into a map
			keys[key] = e.Value
		}
		return fn(keys, s.Revision)
	}
	var latest atomic.Pointer[natskv.Snapshot] // nil until the first call has returned, so that calls never overlap
	watch := func(ctx context.Context, changed func(uint64)) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		b.FollowView(ctx, f.Filter, func(s *natskv.Snapshot, err error) {
			first := latest.Load() == nil
			if first && err == nil {
				err = show(s)
			}
			if first && err != nil && (s != nil || natskv.Refused(err)) {
				cancel(Explain(err, f.Bucket, f.Filter))
			} else if f.report(err); s != nil && latest.Swap(s) != s && !first {
				changed(s.Revision)
			}
		})
		return cmp.Or(context.Cause(ctx), nats.ErrConnectionClosed)
	}
	return f.run(ctx, watch, time.Tick(repeatEvery), func(uint64) error { return show(latest.Load()) })
}

// report tells the user when the watch starts to fail, and when it works again.
func (f *Follower) report(err error) {
	if err != nil && !f.failing {
		f.Notify(fmt.Sprintf("cannot watch %s > %s, will retry: %v", f.Bucket, f.Filter, err))
	} else if err == nil && f.failing {
		f.Notify(fmt.Sprintf("watching %s > %s again", f.Bucket, f.Filter))
	}
	f.failing = err != nil
}

// run calls act after the watched keys change and on every tick. If act fails, run retries it.
func (f *Follower) run(ctx context.Context, watch func(context.Context, func(revision uint64)) error, tick <-chan time.Time, act func(revision uint64) error) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var revision atomic.Uint64
	changed := make(chan struct{}, 1)
	watching.Go(func() {
		cancel(watch(ctx, func(latest uint64) {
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
	started := false
	b.Follow(ctx, natskv.WatchOptions{Filter: f.Filter, NoValues: true}, func(e *natskv.Entry, err error) {
		switch {
		case err != nil:
			if !started && natskv.Denied(err) {
				cancel(err)
			} else {
				f.report(err)
			}
			view, last = map[string]version{}, 0
		case e == nil:
			differs := !f.SkipDeletes && len(view) != len(known)
			for key, v := range view { // order: any difference counts
				differs = differs || known[key] != v
			}
			if differs && (started || !f.SkipInitial) {
				changed(last)
			}
			f.report(nil)
			known, view, started = view, nil, true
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
