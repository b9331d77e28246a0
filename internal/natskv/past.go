package natskv

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// ReadAt returns the entries, including delete markers, that the keys matching a filter had at a past revision or time.
// They are sorted by key. ReadAt stores the exact revision and time in req, so that another read with req sees the same
// state. txn is the transaction that wrote that revision, or nil.
func (b *Bucket) ReadAt(ctx context.Context, filter string, req *api.ReadAtRequest) (entries []api.PastEntry, txn *api.Transaction, err error) {
	for req.After = ""; ; {
		page, err := b.pageAt(ctx, filter, req)
		if err != nil {
			return nil, nil, err
		}
		entries, txn = append(entries, page.Entries...), cmp.Or(txn, page.Transaction)
		if req.After == "" {
			return entries, txn, nil
		}
	}
}

// PageAt returns one page of ReadAt. It advances req to the next page of the same state; req.After is empty after the
// last one.
func (b *Bucket) PageAt(ctx context.Context, filter string, req *api.ReadAtRequest) ([]api.PastEntry, error) {
	page, err := b.pageAt(ctx, filter, req)
	return page.Entries, err
}

func (b *Bucket) pageAt(ctx context.Context, filter string, req *api.ReadAtRequest) (page api.ReadAtResponse, err error) {
	if !kv.ValidPattern(filter) {
		return page, jetstream.ErrInvalidKey
	}
	if err := b.requestPast(ctx, filter, *req, &page); err != nil {
		return page, err
	}
	req.Revision, req.Time, req.Ago, req.Before, req.After = &page.Revision, page.Time, 0, 0, page.Next
	return page, nil
}

// requestPast requests a page of a size that suits the link, or of the default size from a server that knows no other.
func (b *Bucket) requestPast(ctx context.Context, filter string, req api.ReadAtRequest, page *api.ReadAtResponse) error {
	sized := req
	err := b.requestPage(ctx, api.ReadAtSubject, filter, func(bytes int) any {
		if bytes < api.RangeBytesDefault {
			sized.MaxBytes = bytes
		}
		return sized
	}, page)
	if sized.MaxBytes > 0 && HasCode(err, api.ErrInvalidJSON.ErrCode) {
		return b.requestPage(ctx, api.ReadAtSubject, filter, func(int) any { return req }, page)
	}
	return err
}

// ErrNoChanges means that the server cannot list the changes in a retention window.
var ErrNoChanges = errors.New("the server cannot list retained revisions; upgrade all servers to cleat 0.11 or later")

// Retains reports whether the bucket has a retention window.
func (b *Bucket) Retains() bool { return b.Info.Config.Metadata[api.MetadataRetain] != "" }

// Retention returns the length of the retention window, or 0.
func (b *Bucket) Retention() time.Duration {
	return (&api.StreamConfig{Metadata: b.Info.Config.Metadata}).Retain()
}

// Changes calls fn, in revision order, for the revisions of the matching keys that the bucket or its retention window
// holds, or newest first for the last req.Last of them. req.Changes must be set.
//
// If the list reaches back beyond the window, so that changes may be missing, Changes returns the start of the window.
// Otherwise it returns the zero time.
func (b *Bucket) Changes(ctx context.Context, filter string, req api.ReadAtRequest, fn func(*api.PastEntry) error) (cutoff time.Time, err error) {
	return b.ChangePages(ctx, filter, req, func(page *api.ReadAtResponse) error {
		for i := range page.Entries {
			if err := fn(&page.Entries[i]); err != nil {
				return err
			}
		}
		return nil
	})
}

// ChangePages is like Changes, but calls fn for each page.
func (b *Bucket) ChangePages(ctx context.Context, filter string, req api.ReadAtRequest, fn func(*api.ReadAtResponse) error) (cutoff time.Time, err error) {
	var since time.Time
	if req.Time != nil {
		since = *req.Time
	} else if req.Ago > 0 {
		since = b.Info.TimeStamp.Add(-req.Ago)
	}
	for from := max(req.Changes.From, 1); ; {
		page, err := b.ChangesPage(ctx, filter, req)
		if err != nil {
			return cutoff, err
		}
		if err := fn(&page); err != nil {
			return cutoff, err
		}
		backward, done := req.Last > 0, page.Remaining.From > page.Remaining.To
		if backward {
			req.Last -= len(page.Entries)
			if req.Last <= 0 {
				from, done = page.Entries[len(page.Entries)-1].Revision, true
			}
		}
		// Every forward page is checked, because the window may overtake a slow reader.
		if (done || !backward) && from < page.OldestRevision && since.Before(page.OldestTime) {
			cutoff = page.OldestTime
		}
		if done {
			return cutoff, nil
		}
		req.Changes, req.Time, req.Ago = page.Remaining, nil, 0
		if !backward {
			from = page.Remaining.From
		}
	}
}

// ChangesPage returns one page of Changes. Its Remaining and Missing are not nil.
func (b *Bucket) ChangesPage(ctx context.Context, filter string, req api.ReadAtRequest) (page api.ReadAtResponse, err error) {
	if !kv.ValidPattern(filter) {
		return page, jetstream.ErrInvalidKey
	}
	err = b.requestPast(ctx, filter, req, &page)
	if Classify(err) != ClassNoResponder && NoSuchRequest(err) && !Denied(err) || HasCode(err, api.ErrInvalidJSON.ErrCode) ||
		err == nil && (page.Remaining == nil || page.Missing == nil) {
		err = ErrNoChanges
	}
	return page, err
}
