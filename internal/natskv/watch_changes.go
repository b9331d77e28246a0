package natskv

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// A watch with both WatchOptions.Resume and Removals reports each change once, also across resumes, including the
// removals that have no marker (ADR 69).

// markersMax bounds the markers that a watcher remembers, so as not to report their expiry as a second removal.
const markersMax = 1024

// changeState is what NextChange holds back, because removals can overtake the entries that precede them.
type changeState struct {
	on      bool
	next    *Entry // a result of Next, if held is set
	held    bool
	shown   uint64   // Watcher.passed, as far as the caller has seen it
	removed uint64   // see Position.Removed
	skip    uint64   // WatchOptions.Removed, until the replay has reached it
	markers []uint64 // revisions, ascending
	resumed bool     // the watch has WatchOptions.From
}

// needsFeed reports whether a watch must read the feed to notice expiries. A mirror's origin may get a TTL at any time.
func (b *Bucket) needsFeed() bool { return b.RemovesSilently() || b.Info.Config.Mirror != nil }

// withholds reports whether the watcher has received more than NextChange has returned.
func (w *Watcher) withholds() bool {
	return w.changes.on && (w.changes.held || len(w.feed.removals) > 0 || w.feed.incomplete)
}

// firstEvent adjusts a feed's first event, which has the removals since the revision at which the watch resumes.
func (w *Watcher) firstEvent(e *api.FeedEvent) {
	switch {
	case !w.changes.on:
	case !w.start.Removals && len(e.Keys) > 0: // This server also replays removals that have left a newer value.
		e.Keys, e.Incomplete = nil, true
	case !w.bucket.RemovesSilently():
		e.Incomplete = false // MissedDeletes is more exact.
	}
}

// NextChange is Next that also returns a Removed entry for a key that has gone without a marker. That entry has the
// revision after which it happened. If removals may be missing, the error is ErrMissedDeletes, and the watch continues.
func (w *Watcher) NextChange(ctx context.Context) (*Entry, error) {
	for {
		if e, err := w.nextChange(ctx); !errors.Is(err, errFeedEvent) {
			return e, err
		}
	}
}

func (w *Watcher) nextChange(ctx context.Context) (*Entry, error) {
	c, f := &w.changes, &w.feed
	if !c.on {
		return w.Next(ctx)
	}
	for read := false; ; read = true {
		// The initial values always complete, so that a feed that keeps losing removals cannot starve its reader.
		if f.incomplete && (c.resumed || (w.live && !c.held)) {
			f.incomplete = false
			return nil, ErrMissedDeletes
		}
		if e := w.nextRemoval(); e != nil {
			return e, nil
		}
		switch {
		case f.incomplete && c.resumed:
			continue
		case c.held:
			return w.release(), nil
		case read:
			return nil, errFeedEvent
		case !w.withholds():
			c.advance(w.passed)
		}
		e, err := w.Next(ctx)
		if err != nil && !errors.Is(err, errFeedEvent) {
			return nil, err
		}
		c.next, c.held = e, err == nil
	}
}

func (c *changeState) advance(revision uint64) {
	if revision > c.shown {
		c.shown, c.removed = revision, 0
	}
}

// release returns the result of Next that was held back.
func (w *Watcher) release() *Entry {
	c := &w.changes
	e := c.next
	c.next, c.held = nil, false
	if e != nil {
		c.advance(e.Revision)
		if !e.Exists() && len(c.markers) < markersMax {
			c.markers = append(c.markers, e.Revision)
		} else if !e.Exists() {
			c.markers = append(c.markers[1:], e.Revision)
		}
	}
	return e
}

// nextRemoval returns the next removal that precedes all entries that are still to be returned, or nil.
func (w *Watcher) nextRemoval() *Entry {
	c, f := &w.changes, &w.feed
	if c.skip != 0 {
		seen := func(k api.KeyRemoval) bool { return k.After == c.shown && k.Seq == c.skip }
		f.removals = f.removals[slices.IndexFunc(f.removals, seen)+1:]
	}
	var before uint64
	if c.next != nil {
		before = c.next.Revision
	} else if w.settled {
		before = math.MaxUint64
	}
	for len(f.removals) > 0 && f.removals[0].After < before && !f.incomplete {
		k := f.removals[0]
		f.removals, c.skip = f.removals[1:], 0
		if k.Single {
			f.incomplete = true // An older value may be current again.
			break
		}
		c.advance(k.After)
		c.removed, w.passed = k.Seq, max(w.passed, k.After)
		if _, marker := slices.BinarySearch(c.markers, k.Seq); !marker {
			return &Entry{Key: strings.TrimPrefix(k.Subject, w.bucket.readPrefix), Revision: c.shown, Created: time.Now(), Operation: kv.Purge, Removed: true}
		}
	}
	return nil
}

// eachChange calls fn with every result of NextChange, up to the first error. *missed records that removals may be
// missing. fn receives ErrMissedDeletes for that once the watch has caught up, so that a listing is not ahead of it.
func (w *Watcher) eachChange(ctx context.Context, missed *bool, fn func(*Entry, error)) error {
	*missed = *missed || w.MissedDeletes()
	for due := w.bucket.Info.State.LastSeq; ; {
		switch e, err := w.nextChange(ctx); {
		case errors.Is(err, ErrMissedDeletes):
			*missed, due = true, w.feed.announced
		case errors.Is(err, errFeedEvent):
		case err != nil:
			*missed = *missed || w.feed.incomplete
			return err
		default:
			fn(e, nil)
		}
		if caughtUp := w.settled || w.passed >= due; *missed && w.live && caughtUp && !w.changes.held {
			*missed = false
			fn(nil, ErrMissedDeletes)
		}
	}
}
