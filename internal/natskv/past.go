package natskv

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// ReadAt returns the entries, including delete markers, that the keys matching a filter had at a past revision or time.
// They are sorted by key. ReadAt stores the exact revision and time in req, so that another read with req sees the same
// state.
func (b *Bucket) ReadAt(ctx context.Context, filter string, req *api.ReadAtRequest) (entries []api.PastEntry, err error) {
	if !kv.ValidPattern(filter) {
		return nil, jetstream.ErrInvalidKey
	}
	for req.After = ""; ; {
		var page api.ReadAtResponse
		if err := b.request(ctx, api.ReadAtSubject, filter, req, &page); err != nil {
			return nil, err
		}
		entries = append(entries, page.Entries...)
		req.Revision, req.Time, req.Ago, req.After = &page.Revision, page.Time, 0, page.Next
		if page.Next == "" {
			return entries, nil
		}
	}
}

// ErrNoChanges means that the server cannot list the changes in a retention window.
var ErrNoChanges = errors.New("the server cannot list retained revisions; upgrade all servers to cleat 0.4")

// Retains reports whether the bucket has a retention window.
func (b *Bucket) Retains() bool { return b.Info.Config.Metadata[api.MetadataRetain] != "" }

// Retention returns the length of the retention window, or 0.
func (b *Bucket) Retention() time.Duration {
	return (&api.StreamConfig{Metadata: b.Info.Config.Metadata}).Retain()
}

// Changes calls fn, in revision order, for the revisions of the matching keys that the bucket or its retention window
// holds. req.Changes must be set.
func (b *Bucket) Changes(ctx context.Context, filter string, req api.ReadAtRequest, fn func(*api.PastEntry) error) error {
	if !kv.ValidPattern(filter) {
		return jetstream.ErrInvalidKey
	}
	for {
		var page api.ReadAtResponse
		err := b.request(ctx, api.ReadAtSubject, filter, req, &page)
		if Unsupported(err) && !Denied(err) || HasCode(err, api.ErrInvalidJSON.ErrCode) || err == nil && page.Remaining == nil {
			return ErrNoChanges
		} else if err != nil {
			return err
		}
		for i := range page.Entries {
			if err := fn(&page.Entries[i]); err != nil {
				return err
			}
		}
		if page.Remaining.From > page.Remaining.To {
			return nil
		}
		req.Changes, req.Time, req.Ago = page.Remaining, nil, 0
	}
}
