package kvclient

import (
	"context"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// unreportedSplit returns the transaction that an earlier state of a filter splits, or nil. It serves servers before 0.7,
// whose retention window reveals no transactions. Members are stored one nanosecond apart, but only batch headers prove
// a transaction, so one of its later writes must still be current. To is its last write to the filter.
func unreportedSplit(ctx context.Context, b *natskv.Bucket, filter string, then, now []api.PastEntry) (*api.Transaction, error) {
	applied := newest(then)
	follows := func(e api.PastEntry) bool {
		return e.Revision > applied.Revision && e.Created.Sub(applied.Created) == time.Duration(e.Revision-applied.Revision)
	}
	i := slices.IndexFunc(now, follows)
	if i < 0 {
		return nil, nil
	}
	member, err := b.Newest(ctx, now[i].Key)
	if err != nil {
		return nil, err
	}
	from := api.BatchRange(member.Revision, member.Header.Get(header.BatchID), member.Header.Get(header.BatchSequence), "").From
	if from == 0 || from > applied.Revision {
		return nil, nil
	}
	t := &api.Transaction{From: from, To: member.Revision, Applied: true, Pending: true}
	req := api.ReadAtRequest{Changes: &api.RevisionRange{From: t.To}, NoValues: true}
	_, err = b.Changes(ctx, filter, req, func(e *api.PastEntry) error {
		if follows(*e) {
			t.To = e.Revision
		}
		return nil
	})
	return t, err
}
