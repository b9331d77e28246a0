package natskv

import (
	"context"

	"github.com/cleatkv/cleat/internal/api"
)

// Sweep asks the replicas to remove a purged key's values from their disks now, and returns their progress.
func (b *Bucket) Sweep(ctx context.Context, key string, req api.SweepRequest) (resp api.SweepResponse, err error) {
	err = b.request(ctx, api.SweepSubject, key, req, &resp)
	return resp, err
}
