package natskv

import (
	"context"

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
