package natskv

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// Holds reports whether the step's conditions hold for a key's newest entry.
func (op *Op) Holds(e *Entry) bool {
	return (op.Revision == nil || *op.Revision == e.Revision) && (!op.Absent || !e.Exists())
}

// checkByReading evaluates a transaction without writes for a user who may not publish. It reads all keys twice. If no
// revision has changed, the conditions held together between the two passes.
func (b *Bucket) checkByReading(ctx context.Context, ops []Op) (revision uint64, err error) {
	seen := make(map[string]uint64)
	for range 2 {
		for i := range ops {
			e, err := b.Newest(ctx, ops[i].Key)
			if err != nil {
				return 0, err
			}
			if before, again := seen[e.Key]; !ops[i].Holds(e) || again && before != e.Revision {
				c := api.ErrWrongLastSequence.With(e.Revision)
				return 0, &jetstream.APIError{Code: c.Code, ErrorCode: jetstream.ErrorCode(c.ErrCode), Description: c.Description}
			}
			seen[e.Key], revision = e.Revision, max(revision, e.Revision)
		}
	}
	return revision, nil
}

// unreadable returns the denial for the first checked key that the user may not read, or nil. The server's violation
// names only the key to which the check was published.
func (b *Bucket) unreadable(ctx context.Context, ops []Op) error {
	for _, op := range ops {
		if !op.CheckOnly {
			continue
		}
		if _, err := b.Last(ctx, op.Key); Denied(err) {
			return err
		} else if err != nil {
			break
		}
	}
	return nil
}
