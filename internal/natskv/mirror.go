package natskv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// HidesKeys reports whether the bucket is a mirror in which NATS clients find no keys. For a mirror in its origin's
// domain, clients look under the mirror's own name, but without a subject transform the keys are stored under the
// origin's name.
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

// ErrMirrorOfMirror is the reason for which a write to a mirror reaches no stream, although the origin exists.
var ErrMirrorOfMirror = errors.New("a mirror of a mirror accepts no writes")

// ExplainUnanswered returns the reason for which no stream took a write to the bucket, if that is a mirror. Otherwise,
// and for other errors, it returns err. Clients send a mirror's writes to its origin, and no further.
func (b *Bucket) ExplainUnanswered(ctx context.Context, err error) error {
	m := b.Info.Config.Mirror
	if m == nil || !NoResponders(err) {
		return err
	}
	name := strings.TrimPrefix(m.Name, kv.StreamName(""))
	if origin := b.WriteConfig(ctx); origin != nil && origin.Mirror != nil {
		return fmt.Errorf("%w: %s mirrors %s, which mirrors %s; write to the bucket at the start of the chain",
			ErrMirrorOfMirror, b.Name, name, strings.TrimPrefix(origin.Mirror.Name, kv.StreamName("")))
	}
	return fmt.Errorf("mirror %s passes writes on to its origin %s, which is unreachable or does not exist: %w", b.Name, name, err)
}

// originTimeout bounds the lookup of the stream that a mirror copies. That stream may be offline, or the user may lack
// permission to see it.
const originTimeout = time.Second

// WriteConfig returns the configuration of the stream that takes the bucket's writes: its own, or that of a mirror's
// origin. It returns nil if the origin does not answer.
func (b *Bucket) WriteConfig(ctx context.Context) *jetstream.StreamConfig {
	m := b.Info.Config.Mirror
	if m == nil {
		return &b.Info.Config
	}
	prefix := b.js.Prefix()
	if m.External != nil && m.External.APIPrefix != "" {
		prefix = m.External.APIPrefix + "."
	}
	ctx, cancel := context.WithTimeout(ctx, originTimeout)
	defer cancel()
	var origin struct{ Config *jetstream.StreamConfig }
	if reply, err := b.js.conn.RequestWithContext(ctx, prefix+"STREAM.INFO."+m.Name, nil); err != nil || json.Unmarshal(reply.Data, &origin) != nil {
		return nil
	}
	return origin.Config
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
