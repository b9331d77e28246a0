package kvclient

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Tail calls fn for each entry of a watch until ctx is done, fn fails, or the server refuses the watch. A key that goes
// without a marker appears as a purge. After an outage Tail resumes after the last entry. If the bucket was restored or
// recreated, it starts over with the current values. notify reports both.
func (c Client) Tail(ctx context.Context, b *natskv.Bucket, filter string, o WatchOptions, notify func(string), fn func(jetstream.KeyValueEntry) error) error {
	switch {
	case !kv.ValidPattern(filter):
		return jetstream.ErrInvalidKey
	case o.History && o.UpdatesOnly:
		return cli.Usagef("--history cannot be combined with --updates")
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	t := &tail{bucket: b, filter: filter, options: o, notify: notify, fn: fn, cancel: cancel, live: map[string]struct{}{}}
	t.complete = !o.UpdatesOnly && o.From == 0
	watch := natskv.WatchOptions{Filter: filter, From: o.From, History: o.History, UpdatesOnly: o.UpdatesOnly, NoValues: o.NoValues,
		Resume: true, Removals: !o.SkipDeletes}
	b.Follow(ctx, watch, func(e *natskv.Entry, err error) {
		switch {
		case ctx.Err() != nil:
		case err != nil:
			t.handle(ctx, err)
		case e == nil:
			t.caughtUp(ctx)
		default:
			t.show(e)
		}
	})
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return nats.ErrConnectionClosed
}

// tail is the state of one call of Tail.
type tail struct {
	bucket  *natskv.Bucket
	filter  string
	options WatchOptions
	notify  func(string)
	fn      func(jetstream.KeyValueEntry) error
	cancel  context.CancelCauseFunc

	started  bool
	resumes  int // how often the watch has caught up
	failing  outage
	revision uint64 // of the last entry

	live     map[string]struct{} // the keys that have a value; empty with SkipDeletes
	complete bool                // live includes the keys from before the watch began
}

func (t *tail) handle(ctx context.Context, err error) {
	refused, _ := errors.AsType[*jetstream.APIError](err)
	rejected := refused != nil && !natskv.Temporary(err) && (!t.started || refused.Code == 400 || refused.Code == 403)
	switch {
	case errors.Is(err, natskv.ErrPromoted):
		t.startOver("is no longer a mirror")
	case errors.Is(err, natskv.ErrReplaced):
		t.startOver("was restored or recreated")
	case errors.Is(err, natskv.ErrMissedDeletes):
		t.compare(ctx)
	case errors.Is(err, natskv.ErrNoFeed):
		t.notify("keys of this bucket can expire or be evicted without a marker, and its server does not report that to a watch")
	case rejected, !t.started && natskv.Denied(err):
		t.cancel(err)
	default:
		if isNew := t.failing.add(err); isNew {
			t.notify(fmt.Sprintf("cannot watch %s > %s, will retry: %v", t.bucket.Name, t.filter, err))
		}
	}
}

func (t *tail) show(e *natskv.Entry) {
	_, known := t.live[e.Key]
	switch {
	case t.options.SkipDeletes && !e.Exists(), e.Removed && t.complete && !known:
		return
	case t.options.SkipDeletes:
	case !e.Exists():
		delete(t.live, e.Key)
	case !known:
		t.live[strings.Clone(e.Key)] = struct{}{}
	}
	t.revision = e.Revision
	entry := newEntry(t.bucket.Name, e)
	entry.delta = e.Pending
	if err := t.fn(entry); err != nil {
		t.cancel(err)
	}
}

func (t *tail) startOver(why string) {
	t.notify(fmt.Sprintf("bucket %s %s, so the watch starts over with its current values", t.bucket.Name, why))
	t.live, t.complete, t.revision = map[string]struct{}{}, true, 0
}

// caughtUp handles the end of the initial values, or of those that a resume has missed.
func (t *tail) caughtUp(ctx context.Context) {
	if !t.started && !t.complete && !t.options.SkipDeletes && t.bucket.RemovesSilently() {
		// Any key may expire during an outage, so learn those that the watch has not shown.
		t.complete = t.list(ctx, func(e *natskv.Entry) {
			t.revision = max(t.revision, min(e.Revision, t.bucket.Info.State.LastSeq))
			if e.Exists() {
				t.live[strings.Clone(e.Key)] = struct{}{}
			}
		}) == nil
	}
	t.resumes++
	t.started, t.failing = true, outage{}
}

// compare shows the keys that have gone without the watch's notice. A key with a marker is left to the watch.
func (t *tail) compare(ctx context.Context) {
	if t.options.SkipDeletes {
		return
	}
	if !t.complete || (t.options.From > 0 && t.resumes == 1) {
		t.notify(fmt.Sprintf("warning: the watch of %s > %s may have missed deletes of keys that it has not shown; "+
			"start a new watch to see the current keys", t.bucket.Name, t.filter))
	}
	backoff := natskv.Backoff{Max: 2 * time.Second}
	for ; ctx.Err() == nil && !t.bucket.Conn().IsClosed(); backoff.Sleep(ctx) {
		gone := maps.Clone(t.live)
		err := t.list(ctx, func(e *natskv.Entry) {
			if e.Exists() || e.Revision > t.revision {
				delete(gone, e.Key)
			}
		})
		if err == nil {
			t.showGone(gone)
			return
		}
		t.handle(ctx, err)
	}
}

func (t *tail) list(ctx context.Context, fn func(*natskv.Entry)) error {
	b, err := t.bucket.Reopen(ctx) // A promotion changes the subjects.
	if err != nil {
		return err
	}
	return b.Scan(ctx, natskv.WatchOptions{Filter: t.filter, NoValues: true, Resume: true}, fn)
}

func (t *tail) showGone(keys map[string]struct{}) {
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		t.show(&natskv.Entry{Key: key, Revision: t.revision, Created: time.Now(), Operation: kv.Purge, Removed: true})
	}
}
