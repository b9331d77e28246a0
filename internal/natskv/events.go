package natskv

import (
	"context"

	"github.com/cleatkv/cleat/internal/api"
)

// Events returns the bucket's recorded edits, and the stream purges that concern a filter, oldest first. nats-server
// records none.
func (b *Bucket) Events(ctx context.Context, filter string) ([]api.BucketEvent, error) {
	if !b.reportsHistory {
		return nil, nil
	}
	return b.js.Events(ctx, b.Info.Config.Name, b.readPrefix+filter)
}

// Events is like Bucket.Events, for a stream of a cleat server and a subject filter.
func (a API) Events(ctx context.Context, stream, filter string) ([]api.BucketEvent, error) {
	var reply struct {
		Events []api.BucketEvent `json:"cleat_events"`
	}
	err := a.Request(ctx, "STREAM.INFO."+stream, &api.StreamInfoRequest{SubjectsFilter: filter, Events: true}, &reply)
	return reply.Events, err
}
