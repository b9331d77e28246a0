package natskv

import (
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/header"
)

const (
	// gatherMax bounds how long a view merges a backlog of changes into one snapshot. If the changes reach no
	// consistent state within holdMax, it reloads, unless that would transfer more.
	gatherMax = 50 * time.Millisecond
	holdMax   = 2 * time.Second
)

// Snapshot holds the keys that had a value at one moment. It never changes.
type Snapshot struct {
	Keys     map[string]*Entry
	Revision uint64 // of the latest change that it includes
	Epoch    string // the ID of the bucket's History

	// Vanished counts the keys that have left the view without a marker since FollowView began: by a stream purge, an
	// expiry, a change of grants or a new epoch, or because the marker was compacted before the view saw it.
	Vanished uint64
}

func (s *Snapshot) apply(e *Entry) {
	s.Revision = e.Revision
	if e.Exists() {
		s.Keys[e.Key] = e
	} else {
		delete(s.Keys, e.Key)
	}
}

// FollowView keeps a copy of the keys that match a filter, until ctx is done or the connection is closed for good. fn
// receives a snapshot whenever the copy is found to be current, and an error whenever it is not. As long as the keys do
// not change, it receives the same *Snapshot. No snapshot has a part of a transaction, except on nats-server,
// whose initial values are not from one moment.
//
// It sends no requests while the server's feed is complete, and resumes that feed after an interruption. Otherwise it
// reloads, which is right whatever has happened to the bucket.
func (b *Bucket) FollowView(ctx context.Context, filter string, fn func(*Snapshot, error)) {
	b.FollowViewAndDepartures(ctx, filter, fn, func(Departure) {})
}

// Departure is what a view knows about a key that has no value.
type Departure struct {
	Key    string
	Value  *Entry // the last one that the view saw, or nil
	Marker *Entry // nil if there is none
	Live   bool   // the view has missed nothing since Value
}

// FollowViewAndDepartures is FollowView, and also calls departed for each marker and for each key that goes without one.
// It does so before the call of fn that reflects it.
func (b *Bucket) FollowViewAndDepartures(ctx context.Context, filter string, fn func(*Snapshot, error), departed func(Departure)) {
	v := &view{bucket: b, filter: filter, state: new(Snapshot), departed: departed}
	var shown *Snapshot
	b.js.repeat(ctx, func(err error) { fn(nil, err) }, func(progress func()) error {
		v.show = func() {
			if s := v.state; shown == nil || s.Epoch != shown.Epoch || !maps.EqualFunc(s.Keys, shown.Keys, (*Entry).Same) {
				shown = s
			}
			progress()
			fn(shown, nil)
		}
		return v.follow(ctx)
	})
}

// view is the state of FollowView.
type view struct {
	bucket *Bucket // as of the last check
	filter string
	state  *Snapshot
	show   func() // reports that state is current
	blind  bool   // the user may not ask whether the watcher has skipped

	partial *partialLoad // nil unless a load was interrupted
	held    backlog      // what follows partial, or else state; valid with at
	at      feedPosition // after held; the zero value if the feed cannot be resumed

	departed func(Departure)
}

// follow runs one watch. It returns nil if the next one can start immediately.
func (v *view) follow(ctx context.Context) error {
	b, err := v.bucket.Reopen(ctx)
	if err != nil {
		return err
	}
	v.bucket = b
	if v.at.start != nil && v.at.start.Epoch != b.History.ID {
		v.at = feedPosition{}
	}
	if p := v.partial; p != nil && p.listed != nil && p.listedAt.start.Epoch != b.History.ID {
		v.partial = nil
	}
	if v.partial != nil {
		return v.continueLoad(ctx)
	}
	if v.at.start != nil {
		return v.resume(ctx)
	}
	w, err := b.Watch(ctx, WatchOptions{Filter: v.filter, feed: b.reportsHistory})
	if err != nil {
		return err
	}
	defer w.Stop()
	synced, err := v.load(ctx, w)
	if err != nil {
		return err
	}
	v.show()
	if !synced {
		return nil
	}
	return v.poll(ctx, w)
}

// load reads the initial values. synced reports that the watcher's next change follows them.
func (v *view) load(ctx context.Context, w *Watcher) (synced bool, err error) {
	var entries, changes []*Entry
	e, err := w.Next(ctx)
	for ; e != nil; e, err = w.Next(ctx) {
		entries = append(entries, e)
	}
	if synced = w.settled; err == nil && !synced {
		// The watcher counts its initial values, so a later change can take the place of one that is purged meanwhile. The
		// end of the pending changes is the safer boundary.
		changes, synced, err = v.gather(ctx, w, time.Now().Add(holdMax), len(entries))
	}
	if err != nil {
		v.suspend(w, append(entries, changes...), err)
		return false, err
	}
	epoch := v.bucket.History.ID
	if w.feed.start != nil {
		epoch = w.feed.start.Epoch
	}
	v.replace(entries, epoch)
	return synced && v.apply(w, changes), nil
}

// replace makes a load's entries the state. They are in revision order.
func (v *view) replace(entries []*Entry, epoch string) {
	s, unseen := &Snapshot{Keys: map[string]*Entry{}, Epoch: epoch}, maps.Clone(v.state.Keys)
	for _, e := range entries {
		if !e.Exists() {
			v.departed(Departure{Key: e.Key, Value: unseen[e.Key], Marker: e})
		}
		s.apply(e)
		delete(unseen, e.Key)
	}
	for key, e := range unseen { // order: the keys are independent
		v.departed(Departure{Key: key, Value: e})
	}
	s.Vanished, v.state = v.state.Vanished+uint64(len(unseen)), s
}

// apply advances the state by the changes, and by the removals that the watcher has received with them. It returns false
// and changes nothing if the view must reload instead.
func (v *view) apply(w *Watcher, changes []*Entry) bool {
	if w.feed.incomplete || len(changes)+len(w.feed.removals) == 0 {
		return !w.feed.incomplete
	}
	s := *v.state
	s.Keys = maps.Clone(s.Keys)
	for _, e := range changes {
		if !e.Exists() {
			v.departed(Departure{Key: e.Key, Value: s.Keys[e.Key], Marker: e, Live: true})
		}
		s.apply(e)
	}
	for _, k := range w.feed.removals {
		key := strings.TrimPrefix(k.Subject, v.bucket.readPrefix)
		switch e := s.Keys[key]; {
		case e != nil && e.Revision > k.Seq:
		case k.Single: // An older value may be current again.
			return false
		case e != nil:
			v.departed(Departure{Key: key, Value: e, Live: true})
			delete(s.Keys, key)
			s.Vanished++
		}
	}
	v.state, w.feed.removals = &s, nil
	return true
}

// gather waits until a deadline for a change, and returns it with those that follow closely. whole reports that they
// end between two transactions. keys is the size of a reload, which a slow link makes worth avoiding.
//
// The server counts all changes of a transaction as pending before it delivers the first, so an entry without pending
// ones is such an end. The commit header cannot serve, because the filter may exclude its key. nats-server stores a
// transaction one message at a time, so a server that may be one must show both.
func (v *view) gather(ctx context.Context, w *Watcher, deadline time.Time, keys int) (changes []*Entry, whole bool, err error) {
	var first time.Time
	var pending int
	for {
		limited, cancel := v.bucket.js.conn.Patient(ctx, time.Until(deadline))
		e, err := w.Next(limited)
		cancel()
		switch {
		case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
			return changes, w.settled, nil
		case w.feed.incomplete:
			return nil, false, nil
		case errors.Is(err, errFeedEvent):
		case err != nil:
			return changes, false, err
		default:
			changes, pending = append(changes, e), int(e.Pending)
		}
		if first.IsZero() {
			first = time.Now()
		}
		if e != nil && e.Key == v.filter && len(w.feed.removals) == 0 {
			return changes, true, nil // No state of a single key is part of a transaction, and Observe reports each.
		}
		if !w.settled {
			deadline = first.Add(holdMax)
			if max(len(changes)+len(w.feed.removals), pending) <= keys {
				deadline = time.Now().Add(holdMax)
			} else if time.Now().After(deadline) {
				return changes, false, nil
			}
			continue
		}
		if e != nil && !v.bucket.reportsHistory && e.Header.Get(header.BatchID) != "" && e.Header.Get(header.BatchCommit) == "" {
			return changes, false, nil
		}
		if deadline = first.Add(gatherMax); len(w.messages) == 0 || !time.Now().Before(deadline) {
			return changes, true, nil
		}
	}
}
