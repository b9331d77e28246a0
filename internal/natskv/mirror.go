package natskv

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// HidesKeys reports whether NATS clients find no keys in the bucket. They look for the keys of a mirror in its origin's
// domain under the mirror's own name, but without a subject transform it stores them under the origin's.
func (b *Bucket) HidesKeys() bool {
	m := b.Info.Config.Mirror
	return m != nil && len(m.SubjectTransforms) == 0 && (m.External == nil || m.External.APIPrefix == "")
}

// AsClientsSeeIt returns the bucket with the subjects that NATS clients read; see HidesKeys.
func (b *Bucket) AsClientsSeeIt() *Bucket {
	seen := *b
	if b.HidesKeys() {
		seen.readPrefix = kv.Subject(b.Name, "")
	}
	return &seen
}

// MirrorTransforms returns the subject transforms that make the keys of b readable in a mirror in the same domain.
//
// It returns nil unless the server is known to be cleat. On nats-server, a mirror also answers gets for its origin, and
// with a transform it would report existing keys as missing.
func (b *Bucket) MirrorTransforms(ctx context.Context, mirror string) []jetstream.SubjectTransformConfig {
	if b.request(ctx, api.RangeSubject, "_", api.RangeRequest{Limit: 1}, new(api.RangeResponse)) != nil {
		return nil
	}
	return []jetstream.SubjectTransformConfig{{Source: b.ReadSubject(">"), Destination: kv.Subject(mirror, ">")}}
}
