package kvclient

import (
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

	// OnCutoff, if set, is called at the end with the start of the retention window, if earlier changes may be missing.
	OnCutoff func(time.Time)
}

func (o *ChangeOptions) request() api.ReadAtRequest {
	req := api.ReadAtRequest{Changes: new(api.RevisionRange), Ago: o.Since.when.Ago, NoValues: o.NoValues}
	if o.Since.req.Revision != nil {
		req.Changes.From = *o.Since.req.Revision
	} else if !o.Since.when.Time.IsZero() {
		req.Time = &o.Since.when.Time
	}
	return req
}

// Events returns the purges and edits that belong in a list of changes, oldest first.
func (o *ChangeOptions) Events(ctx context.Context, b *natskv.Bucket, filter string) ([]api.BucketEvent, error) {
	since, from := o.Since.when.Time, o.request().Changes.From
	if o.Since.when.Ago > 0 {
		since = b.Info.TimeStamp.Add(-o.Since.when.Ago)
	}
	events, err := b.Events(ctx, filter)
	return slices.DeleteFunc(events, func(e api.BucketEvent) bool { return e.After < from || e.Time.Before(since) }), err
}

// list calls fn for the changes that the server lists for req.
func (o *ChangeOptions) list(ctx context.Context, b *natskv.Bucket, filter string, req api.ReadAtRequest, fn func(*Entry) error) error {
	cutoff, err := b.Changes(ctx, filter, req, func(e *api.PastEntry) error { return fn(pastEntry(b.Name, e)) })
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
	var last []*Entry
	keep := func(e *Entry) error {
		last = append(last[max(0, len(last)+1-n):], e)
		return nil
	}
	req, err := o.request(), natskv.ErrNoChanges
	if req.Last = n; b.Retains() || b.Info.State.Msgs > scannedChangesMax {
		err = o.list(ctx, b, filter, req, keep)
		slices.Reverse(last)
	}
	if WindowUnreadable(err) {
		last, o.Retained = nil, true
		err = c.Changes(ctx, b, filter, o, keep)
	}
	for i := 0; err == nil && i < len(last); i++ {
		err = fn(last[i])
	}
	return err
}

// Changes calls fn, in revision order, for the revisions of the keys that match filter.
func (c Client) Changes(ctx context.Context, b *natskv.Bucket, filter string, o ChangeOptions, fn func(*Entry) error) error {
	since, req := o.Since.when, o.request()
	if o.Retained && b.Retains() {
		return o.list(ctx, b, filter, req, fn)
	}
	if since.Ago > 0 {
		since.Time = b.Info.TimeStamp.Add(-since.Ago)
	}
	return c.Scan(ctx, b, filter, WatchOptions{History: true, NoValues: o.NoValues}, func(e jetstream.KeyValueEntry) error {
		if e.Revision() < req.Changes.From || e.Created().Before(since.Time) {
			return nil
		}
		return fn(e.(*Entry))
	})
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
