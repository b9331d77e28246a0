package natskv

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

// This file continues a load that was interrupted, so that a view loads over a link that keeps breaking:
//
//  1. fetchRest receives the remaining initial values, as of the revision at which the load began.
//  2. The feed resumes at that revision, and brings the keys up to date. That also covers those that step 1 could not get,
//     because they were overwritten or removed meanwhile.
//  3. If the feed cannot do that, relist compares the keys with a listing, which is right whatever has happened to the
//     bucket. Step 1 then fetches the values that differ. If even that fails, the load starts over.
//
// The view shows nothing of the load until one of the last two steps has succeeded.

// partialLoad is what a view has of its initial values.
type partialLoad struct {
	entries map[string]*Entry // the latest of each key, including markers
	rest    api.RevisionRange // of the initial values that are still to be fetched

	listed   map[string]*Entry // after relist: what entries must become, without values
	listedAt feedPosition
}

// suspend keeps the entries of an interrupted load, which are in revision order, if the server has the feed.
func (v *view) suspend(w *Watcher, entries []*Entry, cause error) {
	f := &w.feed
	if f.start == nil || len(entries) == 0 {
		return
	}
	last := entries[len(entries)-1].Revision
	at := w.afterInitial(last)
	v.partial = &partialLoad{entries: map[string]*Entry{}, rest: api.RevisionRange{From: last + 1, To: at.revision}}
	v.partial.add(entries...)
	v.held = backlog{removals: f.removals}
	if !f.incomplete && !errors.Is(cause, ErrEnded) { // The server ends a watch when the user's grants change.
		v.at = at
	}
}

// afterInitial returns the position from which the feed continues a watcher's initial values. last is the revision of an
// entry that it has delivered.
//
// The server does not name the revision of those values. An earlier one is safe, because the feed then repeats changes. The
// bucket was opened before the watch began, but maybe on a replica that is ahead, so the first event is a second bound.
func (w *Watcher) afterInitial(last uint64) feedPosition {
	return feedPosition{w.feed.start, max(last, min(w.bucket.Info.State.LastSeq, w.feed.began)), w.feed.heard}
}

func (p *partialLoad) add(entries ...*Entry) {
	for _, e := range entries {
		p.entries[e.Key] = e
	}
}

// continueLoad takes the next step. Like follow, it returns nil if another can start immediately.
func (v *view) continueLoad(ctx context.Context) error {
	switch p := v.partial; {
	case v.at.start == nil && p.listed == nil:
		return v.relist(ctx)
	case p.rest.From <= p.rest.To:
		return v.fetchRest(ctx)
	case p.listed == nil:
		return v.resume(ctx)
	default:
		v.completeListing()
		return nil
	}
}

// fetchRest is step 1.
func (v *view) fetchRest(ctx context.Context) error {
	p := v.partial
	w, err := v.bucket.Watch(ctx, WatchOptions{Filter: v.filter, From: p.rest.From, View: p.rest.To, Resume: true})
	if err != nil && !Permanent(err) {
		return err
	}
	if err == nil {
		defer w.Stop()
	}
	if err != nil || w.start == nil || w.start.Revision != p.rest.To || w.startedOver { // The server cannot continue that view.
		v.at, p.rest.From = feedPosition{}, p.rest.To+1
		return nil
	}
	for p.rest.From <= p.rest.To {
		switch e, err := w.Next(ctx); {
		case errors.Is(err, ErrEnded):
			v.at = feedPosition{}
			return err
		case err != nil:
			return err
		case e == nil || e.Revision > p.rest.To:
			p.rest.From = p.rest.To + 1
		default:
			p.add(e)
			p.rest.From = e.Revision + 1
		}
	}
	return nil
}

// completeLoad ends step 2 with what the feed has delivered. It returns false if the keys need a listing.
func (v *view) completeLoad(epoch string) bool {
	p := v.partial
	p.add(v.held.changes...)
	revision := latest(p.entries)
	for _, k := range v.held.removals {
		key := strings.TrimPrefix(k.Subject, v.bucket.readPrefix)
		switch e := p.entries[key]; {
		case e != nil && e.Revision > k.Seq:
		case k.Single: // An older value may be current again.
			return false
		default:
			delete(p.entries, key)
		}
	}
	v.replace(inOrder(p.entries), epoch)
	v.partial, v.state.Revision = nil, revision
	return true
}

// relist begins step 3.
func (v *view) relist(ctx context.Context) error {
	w, err := v.bucket.Watch(ctx, WatchOptions{Filter: v.filter, NoValues: true, feed: true})
	if err != nil {
		return err
	}
	defer w.Stop()
	listed := map[string]*Entry{}
	e, err := w.Next(ctx)
	for ; e != nil; e, err = w.Next(ctx) {
		listed[e.Key] = e
	}
	if err != nil {
		return err
	}
	if w.feed.start == nil { // The listing is empty, or the server lacks the feed.
		v.partial = nil
		return nil
	}
	p := v.partial
	p.add(v.held.changes...)
	v.held = backlog{}
	last := latest(listed)
	p.listed, p.listedAt, p.rest = listed, w.afterInitial(last), api.RevisionRange{From: last + 1, To: last}
	for _, e := range listed { // order: a minimum
		if !p.has(e) {
			p.rest.From = min(p.rest.From, e.Revision)
		}
	}
	return nil
}

// has reports whether the load has a listed entry, or needs no value for it.
func (p *partialLoad) has(listed *Entry) bool {
	e := p.entries[listed.Key]
	return !listed.Exists() || e != nil && e.Same(listed)
}

// completeListing ends step 3.
func (v *view) completeListing() {
	p := v.partial
	v.partial = nil
	entries := inOrder(p.listed)
	for i, e := range entries {
		if !p.has(e) {
			return
		}
		if e.Exists() {
			entries[i] = p.entries[e.Key]
		}
	}
	v.replace(entries, p.listedAt.start.Epoch)
	v.at = p.listedAt
	v.show()
}

func inOrder(entries map[string]*Entry) []*Entry {
	return slices.SortedFunc(maps.Values(entries), func(a, b *Entry) int { return cmp.Compare(a.Revision, b.Revision) })
}

func latest(entries map[string]*Entry) (revision uint64) {
	for _, e := range entries { // order: a maximum
		revision = max(revision, e.Revision)
	}
	return revision
}
