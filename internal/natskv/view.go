package natskv

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/cleatkv/cleat/internal/header"
)

const (
	// checkInterval is how often a view asks whether keys have gone without a marker. It asks more often if the bucket
	// has a short TTL. The answer can miss the purge of single keys, so the view also reloads after reloadInterval.
	checkInterval  = 5 * time.Second
	reloadInterval = time.Minute

	// gatherMax bounds how long a view merges a backlog of changes into one snapshot. If the changes reach no
	// consistent state within holdMax, it reloads.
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

// with returns a copy of the snapshot with the changes applied.
func (s *Snapshot) with(changes []*Entry) *Snapshot {
	next := &Snapshot{maps.Clone(s.Keys), s.Revision, s.Epoch, s.Vanished}
	for _, e := range changes {
		next.apply(e)
	}
	return next
}

func (s *Snapshot) apply(e *Entry) {
	if s.Revision = e.Revision; e.Exists() {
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
// The copy never resumes after an interruption. It reloads, which is right whatever has happened to the bucket.
func (b *Bucket) FollowView(ctx context.Context, filter string, fn func(*Snapshot, error)) {
	v := &view{bucket: b, filter: filter}
	b.js.repeat(ctx, func(err error) { fn(nil, err) }, func(progress func()) error {
		return v.follow(ctx, func(s *Snapshot) {
			if v.shown == nil || s.Epoch != v.shown.Epoch || !maps.EqualFunc(s.Keys, v.shown.Keys, (*Entry).Same) {
				v.shown = s
			}
			progress()
			fn(v.shown, nil)
		})
	})
}

// view is the state of FollowView.
type view struct {
	bucket *Bucket // as of the last check
	filter string
	shown  *Snapshot
	blind  bool // the user may not ask whether the watcher has skipped
}

// follow loads the keys and applies their changes. It returns nil if they must be loaded again.
func (v *view) follow(ctx context.Context, show func(*Snapshot)) error {
	b, err := v.bucket.Reopen(ctx)
	if err != nil {
		return err
	}
	v.bucket = b
	w, err := b.Watch(ctx, WatchOptions{Filter: v.filter})
	if err != nil {
		return err
	}
	defer w.Stop()
	s, synced, err := v.load(ctx, w)
	if err != nil {
		return err
	}
	if show(s); !synced {
		return nil
	}
	interval := checkInterval
	if ttl := b.Info.Config.MaxAge; ttl > 0 {
		interval = min(max(ttl/10, time.Second), interval)
	}
	for check, end := time.Now().Add(interval), time.Now().Add(reloadInterval); time.Now().Before(end); {
		changes, whole, err := v.gather(ctx, w, check)
		if n := uint64(len(changes)); whole && n > 0 && changes[n-1].Revision != s.Revision+n {
			whole, err = v.complete(ctx, w) // The missing revisions are either of other keys, or were skipped.
		}
		if whole && len(changes) > 0 {
			s = s.with(changes)
			show(s)
		}
		if whole && !time.Now().Before(check) {
			whole, err = v.check(ctx, w, s)
			check = time.Now().Add(interval)
		}
		if !whole {
			return err
		}
	}
	return nil
}

// load reads the initial values. synced reports that the watcher's next change follows them.
func (v *view) load(ctx context.Context, w *Watcher) (s *Snapshot, synced bool, err error) {
	s, synced = &Snapshot{Keys: map[string]*Entry{}, Epoch: v.bucket.History.ID}, true
	e, err := w.Next(ctx)
	for ; e != nil; e, err = w.Next(ctx) {
		s.apply(e)
		synced = e.Pending == 0
	}
	if err != nil || synced {
		return s, synced, err
	}
	// The watcher counts its initial values, so a later change can take the place of one that is purged meanwhile. The
	// end of the pending changes is the safer boundary.
	changes, synced, err := v.gather(ctx, w, time.Now().Add(holdMax))
	if synced {
		s = s.with(changes)
	}
	return s, synced, err
}

// gather waits until a deadline for a change, and returns it with those that follow closely. whole reports that they
// end between two transactions.
//
// The server counts all changes of a transaction as pending before it delivers the first, so an entry without pending
// ones is such an end. The commit header cannot serve, because the filter may exclude its key. nats-server stores a
// transaction one message at a time, so a server that may be one must show both.
func (v *view) gather(ctx context.Context, w *Watcher, deadline time.Time) (changes []*Entry, whole bool, err error) {
	var first time.Time
	for whole = true; ; {
		limited, cancel := context.WithDeadline(ctx, deadline)
		e, err := w.Next(limited)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			return changes, whole, nil
		} else if err != nil {
			return nil, false, err
		}
		if changes = append(changes, e); first.IsZero() {
			first = time.Now()
		}
		if whole, deadline = e.Pending == 0, first.Add(holdMax); !whole {
			continue
		}
		if !v.bucket.reportsHistory && e.Header.Get(header.BatchID) != "" && e.Header.Get(header.BatchCommit) == "" {
			return changes, false, nil
		}
		if deadline = first.Add(gatherMax); len(w.messages) == 0 || !time.Now().Before(deadline) {
			return changes, true, nil
		}
	}
}

// complete reports whether the watcher is known to have skipped no change.
func (v *view) complete(ctx context.Context, w *Watcher) (bool, error) {
	if v.blind {
		return false, nil
	}
	var info struct {
		Skips uint64 `json:"num_skips"`
	}
	err := v.bucket.js.Request(ctx, "CONSUMER.INFO."+v.bucket.Info.Config.Name+"."+w.consumer, nil, &info)
	if v.blind = Denied(err); Rejected(err) {
		return false, nil
	}
	return err == nil && info.Skips == 0, err
}

// check reports whether the bucket shows no sign of a change that the watcher did not deliver.
func (v *view) check(ctx context.Context, w *Watcher, s *Snapshot) (bool, error) {
	now, err := v.bucket.Reopen(ctx)
	if err != nil {
		return false, err
	}
	was, is := &v.bucket.Info.State, &now.Info.State
	if now.History.ID != v.bucket.History.ID || is.LastSeq < was.LastSeq || is.LastSeq == was.LastSeq && is.Msgs < was.Msgs {
		return false, nil
	}
	for _, e := range s.Keys { // order: any one counts
		if e.Revision < is.FirstSeq {
			return false, nil
		}
	}
	if v.bucket = now; is.LastSeq == was.LastSeq || v.blind {
		return true, nil
	}
	return v.complete(ctx, w)
}
