package natskv

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/nats-io/nats.go/jetstream"
)

// ProbeRevision returns the revision of a key to a user who may write it, but perhaps not read it. It sends a write
// that expects an impossible revision; the refusal, whose text is part of the NATS protocol, names the actual one.
func (b *Bucket) ProbeRevision(ctx context.Context, key string) (revision uint64, err error) {
	_, err = b.Write(ctx, &Entry{Key: key}, new(uint64(math.MaxInt64)))
	if reply, ok := errors.AsType[*jetstream.APIError](err); ok && WrongRevision(err) {
		_, err = fmt.Sscanf(reply.Description, "wrong last sequence: %d", &revision)
	}
	return revision, err
}
