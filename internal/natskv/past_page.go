package natskv

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// PageAt returns one page of ReadAt. It advances req to the next page of the same state; req.After is empty after the
// last one.
func (b *Bucket) PageAt(ctx context.Context, filter string, req *api.ReadAtRequest) ([]api.PastEntry, error) {
	if !kv.ValidPattern(filter) {
		return nil, jetstream.ErrInvalidKey
	}
	var page api.ReadAtResponse
	if err := b.request(ctx, api.ReadAtSubject, filter, req, &page); err != nil {
		return nil, err
	}
	req.Revision, req.Time, req.Ago, req.After = &page.Revision, page.Time, 0, page.Next
	return page.Entries, nil
}

// ChangesPage returns one page of Changes. Its Remaining is not nil.
func (b *Bucket) ChangesPage(ctx context.Context, filter string, req api.ReadAtRequest) (page api.ReadAtResponse, err error) {
	if !kv.ValidPattern(filter) {
		return page, jetstream.ErrInvalidKey
	}
	err = b.request(ctx, api.ReadAtSubject, filter, req, &page)
	if Classify(err) != ClassNoResponder && Unsupported(err) && !Denied(err) || HasCode(err, api.ErrInvalidJSON.ErrCode) ||
		err == nil && page.Remaining == nil {
		err = ErrNoChanges
	}
	return page, err
}
