package natskv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// A server ends a feed when its user's grants change. It cannot do that for a user of another domain or account, and it
// checks subject permissions only when a watch starts. So a view resumes its feed now and then, which transfers no values.
const (
	renewInterval       = 10 * time.Minute
	renewIntervalRemote = time.Minute
)

// errFeedEvent is returned by Watcher.Next when an event has changed Watcher.feed. The watch continues.
var errFeedEvent = errors.New("the feed has sent an event")

// feedPosition is where a feed can be resumed.
type feedPosition struct {
	start    *api.FeedStart // nil until the server confirms the feed
	revision uint64         // every change up to it was received, and every removal before it
	heard    time.Time
}

// backlog is a part of the feed that a view has received but not applied.
type backlog struct {
	changes  []*Entry
	removals []api.KeyRemoval
}

// feedState is what a watcher has learned from the feed.
type feedState struct {
	feedPosition
	asked      bool
	began      uint64           // the bucket's revision in the first event
	announced  uint64           // the bucket's revision in the last event
	removals   []api.KeyRemoval // that the view has not applied
	incomplete bool
}

// reached advances the position to a revision that the server has passed.
func (w *Watcher) reached(revision uint64) {
	if f := &w.feed; f.start != nil {
		f.revision, f.heard = max(f.revision, revision), time.Now()
		if w.settled {
			f.revision = max(f.revision, f.announced)
		}
	}
}

// feedStatus handles a status message for a watcher that has asked for the feed.
func (w *Watcher) feedStatus(m *nats.Msg) error {
	f := &w.feed
	if m.Header.Get("Description") != api.RemovalsDescription {
		if last, ok := passedOver(m); ok {
			w.reached(last)
		}
		return nil
	}
	var e api.FeedEvent
	w.received++
	if json.Unmarshal(m.Data, &e) != nil || e.Seq != w.received {
		return fmt.Errorf("%w: a message was lost", ErrInterrupted)
	}
	if e.Seq == 1 {
		f.start, f.began = e.Start, e.Revision
		w.firstEvent(&e)
	}
	f.announced, f.removals, f.incomplete = e.Revision, append(f.removals, e.Keys...), f.incomplete || e.Incomplete
	w.initial, w.settled = w.initial+1, e.Current
	w.reached(0)
	return errFeedEvent
}

// stream applies a confirmed feed. If that ends without becoming incomplete, v.at is left valid.
func (v *view) stream(ctx context.Context, w *Watcher) error {
	if w.feed.start.Epoch != v.state.Epoch {
		return nil
	}
	renew := time.Now().Add(renewInterval)
	if v.bucket.js.Prefix() != jetstream.DefaultAPIPrefix {
		renew = time.Now().Add(renewIntervalRemote)
	}
	v.held = backlog{}
	for v.at = w.feed.feedPosition; time.Now().Before(renew); v.at = w.feed.feedPosition {
		before := v.state
		changes, whole, err := v.gather(ctx, w, renew, len(v.state.Keys))
		switch {
		case err != nil:
			v.hold(w, changes)
			return err
		case !whole || !v.apply(w, changes):
			v.at = feedPosition{}
			return nil
		case v.state != before:
			v.show()
		}
	}
	return nil
}

// resume continues the feed at v.at. It clears v.at if the view must reload instead.
func (v *view) resume(ctx context.Context) error {
	at := v.at
	w, err := v.bucket.Watch(ctx, WatchOptions{Filter: v.filter, From: at.revision + 1, feed: true})
	if err != nil {
		if NoEffect(err) && !Temporary(err) {
			v.at = feedPosition{}
		}
		return err
	}
	defer w.Stop()
	keys := len(v.state.Keys)
	if v.partial != nil {
		keys = len(v.partial.entries)
	}
	for more := true; more; more = !w.settled {
		changes, whole, err := v.gather(ctx, w, time.Now().Add(holdMax), keys)
		valid := w.feed.continues(&at) && !w.feed.incomplete
		if valid {
			v.hold(w, changes)
			v.at.heard = at.heard // The next resume must still notice a restart before this one.
		}
		if err != nil {
			return err
		}
		if !whole || !valid {
			v.at = feedPosition{}
			return nil
		}
	}
	v.at = feedPosition{}
	if current, err := v.applyHeld(ctx, w, w.feed.start.Uptime <= time.Since(at.heard)); !current {
		return err
	}
	v.show()
	return v.stream(ctx, w)
}

// applyHeld applies what a resumed feed has delivered, and reports whether the state is then current. restarted says that
// the replica has restarted since the last feed. All disks may then have gone back to snapshots, which starts no new epoch.
func (v *view) applyHeld(ctx context.Context, w *Watcher, restarted bool) (current bool, err error) {
	if v.partial != nil {
		return !restarted && v.completeLoad(w.feed.start.Epoch), nil
	}
	w.feed.removals = v.held.removals
	if current = v.apply(w, v.held.changes); current && restarted {
		return v.matchesListing(ctx)
	}
	return current, nil
}

// hold moves v.at past changes that cannot be applied yet, so that an interruption does not transfer them again.
func (v *view) hold(w *Watcher, changes []*Entry) {
	v.held = backlog{append(v.held.changes, changes...), append(v.held.removals, w.feed.removals...)}
	v.at.revision, v.at.heard, w.feed.removals = max(v.at.revision, w.feed.revision), w.feed.heard, nil
}

// continues reports whether the feed carries on where another one was interrupted.
func (f *feedState) continues(at *feedPosition) bool {
	s := f.start
	return s != nil && s.From == at.revision+1 && f.announced >= at.revision && s.Epoch == at.start.Epoch && s.Scope == at.start.Scope
}

// matchesListing compares the state with the bucket, without transferring values.
func (v *view) matchesListing(ctx context.Context) (bool, error) {
	listed := Snapshot{Keys: map[string]*Entry{}}
	err := v.bucket.Scan(ctx, WatchOptions{Filter: v.filter, NoValues: true}, listed.apply)
	return err == nil && maps.EqualFunc(listed.Keys, v.state.Keys, (*Entry).Same), err
}
