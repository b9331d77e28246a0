package natskv

import "context"

// Latest is like Last, but never stale. It avoids a direct get, which any replica may answer from its own state if the
// bucket has stale reads, or if the server is nats-server. b must be an Origin.
func (b *Bucket) Latest(ctx context.Context, key string) (*Entry, error) {
	info, stored := *b.Info, *b
	info.Config.AllowDirect, stored.Info = false, &info
	return stored.Last(ctx, key)
}
