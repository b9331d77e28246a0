package kvclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ChangeOptions select the revisions that Changes lists.
type ChangeOptions struct {
	Since    Moment // the first revision or time; the zero value lists all
	Retained bool   // include the retention window, if the bucket has one
	NoValues bool
	until    uint64 // the last revision, or 0 for the newest

	// OnCutoff, if set, is called at the end with the start of the retention window, if earlier changes may be missing.
	OnCutoff func(time.Time)
	// OnGap, if set, is called between the changes for each range of revisions in which others may be missing.
	OnGap func(api.RevisionRange)
}

func (o *ChangeOptions) request() api.ReadAtRequest {
	req := api.ReadAtRequest{Changes: &api.RevisionRange{To: o.until}, Ago: o.Since.when.Ago, NoValues: o.NoValues}
	if o.Since.req.Revision != nil {
		req.Changes.From = *o.Since.req.Revision
	} else if !o.Since.when.Time.IsZero() {
		req.Time = &o.Since.when.Time
	}
	return req
}

// Start returns the revision and the time at which the list starts. At least one of them is zero.
func (o *ChangeOptions) Start(b *natskv.Bucket) (from uint64, since time.Time) {
	if o.Since.when.Ago > 0 {
		return 0, b.Info.TimeStamp.Add(-o.Since.when.Ago)
	}
	return o.request().Changes.From, o.Since.when.Time
}

// Events returns the purges and edits that belong in a list of changes, oldest first.
func (o *ChangeOptions) Events(ctx context.Context, b *natskv.Bucket, filter string) ([]api.BucketEvent, error) {
	from, since := o.Start(b)
	events, err := b.Events(ctx, filter)
	return slices.DeleteFunc(events, func(e api.BucketEvent) bool { return e.After < from || e.Time.Before(since) }), err
}

// pages calls fn for the pages that the server lists for req.
func (o *ChangeOptions) pages(ctx context.Context, b *natskv.Bucket, filter string, req api.ReadAtRequest, fn func(*api.ReadAtResponse) error) error {
	cutoff, err := b.ChangePages(ctx, filter, req, fn)
	if err == nil && !cutoff.IsZero() && o.OnCutoff != nil {
		o.OnCutoff(cutoff)
	}
	return err
}

// scannedChangesMax is the size up to which a bucket without a window is scanned, which every server supports.
const scannedChangesMax = 1000

// LastChanges is like Changes with o.Retained, but lists only the last n revisions. It reads them all only if the server
// cannot start at the newest.
func (c Client) LastChanges(ctx context.Context, b *natskv.Bucket, filter string, o ChangeOptions, n int, fn func(*Entry) error) error {
	if b.Retains() || b.Info.State.Msgs > scannedChangesMax {
		if err := o.listBackward(ctx, b, filter, n, fn); !WindowUnreadable(err) {
			return err
		}
	}
	o.Retained = true
	return o.Last(b, n, fn, func(o ChangeOptions, keep func(*Entry) error) error { return c.Changes(ctx, b, filter, o, keep) })
}

func (o *ChangeOptions) listBackward(ctx context.Context, b *natskv.Bucket, filter string, n int, fn func(*Entry) error) error {
	var last []*Entry
	gaps, req := Gaps{Report: o.OnGap, History: b.History}, o.request()
	req.Last = n
	err := o.pages(ctx, b, filter, req, func(page *api.ReadAtResponse) error {
		for i := range page.Entries {
			last = append(last, pastEntry(b.Name, &page.Entries[i]))
		}
		gaps.Add(page.Missing...)
		return nil
	})
	if err != nil {
		return err
	}
	slices.Reverse(last)
	slices.SortFunc(gaps.pending, func(a, b api.RevisionRange) int { return cmp.Compare(a.From, b.From) })
	return gaps.replay(last, len(last) == n, fn)
}

// Last calls fn for the last n of the changes that list finds, and o.OnGap for the gaps among them.
func (o ChangeOptions) Last(b *natskv.Bucket, n int, fn func(*Entry) error, list func(ChangeOptions, func(*Entry) error) error) error {
	var last []*Entry
	gaps := Gaps{Report: o.OnGap, History: b.History}
	o.OnGap = func(gap api.RevisionRange) { gaps.Add(gap) }
	err := list(o, func(e *Entry) error {
		last = append(last[max(0, len(last)+1-n):], e)
		return nil
	})
	if err != nil {
		return err
	}
	return gaps.replay(last, len(last) == n, fn)
}

// Changes calls fn, in revision order, for the revisions of the keys that match filter.
func (c Client) Changes(ctx context.Context, b *natskv.Bucket, filter string, o ChangeOptions, fn func(*Entry) error) (err error) {
	gaps := Gaps{Report: o.OnGap, History: b.History}
	if o.Retained && b.Retains() {
		err = o.pages(ctx, b, filter, o.request(), func(page *api.ReadAtResponse) error {
			gaps.Add(page.Missing...)
			for i := range page.Entries {
				gaps.Reach(page.Entries[i].Revision)
				if err := fn(pastEntry(b.Name, &page.Entries[i])); err != nil {
					return err
				}
			}
			return nil
		})
	} else {
		from, since := o.Start(b)
		gaps.guess(b, filter, from, b.Info.State.LastSeq)
		err = c.Scan(ctx, b, filter, WatchOptions{History: true, NoValues: o.NoValues}, func(e jetstream.KeyValueEntry) error {
			if o.until > 0 && e.Revision() > o.until {
				return nil
			}
			if e.Revision() < from || e.Created().Before(since) {
				gaps.Skip(e.Revision())
				return nil
			}
			gaps.Reach(e.Revision())
			return fn(e.(*Entry))
		})
	}
	if err == nil {
		gaps.End()
	}
	return err
}

// WindowUnreadable reports whether Changes failed because the server cannot list its retention window, or the user may
// not read it. The bucket's history may still be readable.
func WindowUnreadable(err error) bool {
	return errors.Is(err, natskv.ErrNoChanges) || natskv.Denied(err)
}

// Get returns the value of a key: the latest if revision is 0, and otherwise the one that this revision wrote, from the
// history or the retention window.
func (c Client) Get(ctx context.Context, b *natskv.Bucket, key string, revision uint64) (*Entry, error) {
	read := b.Last
	if revision > 0 {
		read = func(ctx context.Context, key string) (*natskv.Entry, error) { return b.Revision(ctx, key, revision) }
	}
	stored, err := read(ctx, key)
	if err != nil {
		return nil, err
	}
	found := newEntry(b.Name, stored)
	if revision > 0 && stored.Revision == 0 && b.Retains() {
		req := api.ReadAtRequest{Changes: &api.RevisionRange{From: revision, To: revision}}
		_, err := b.Changes(ctx, key, req, func(e *api.PastEntry) error {
			found = pastEntry(b.Name, e)
			return nil
		})
		if WindowUnreadable(err) {
			return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("key not found: %s > %s at revision %d", b.Name, key, revision),
				Hints: []string{"the retention window was not read: " + err.Error()}}
		} else if err != nil {
			return nil, err
		}
	}
	state := &b.Info.State
	mayBeRemoved := revision > 0 && revision <= state.LastSeq && (revision < state.FirstSeq || state.NumDeleted > 0)
	if found.Erased || found.entry.Revision == 0 && mayBeRemoved {
		hint := AsOf{c, b.Name, revision}.past().BackupHint(&b.Info.Config, key)
		return nil, cli.WithHints(ExplainRevision(jetstream.ErrKeyNotFound, b.Name, key, revision), hint)
	}
	if !found.entry.Exists() || found.Erased {
		return nil, jetstream.ErrKeyNotFound
	}
	return found, nil
}
