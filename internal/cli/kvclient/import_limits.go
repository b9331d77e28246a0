package kvclient

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ErrNotPruned is the result of a delete that Apply skipped.
var ErrNotPruned = errors.New("not deleted, because another change failed")

// ExceededLimits describes each size limit that the changes would certainly exceed.
func (c Client) ExceededLimits(ctx context.Context, bucket string, changes []Change) (problems []string, err error) {
	b, err := natskv.Open(ctx, c.JS, bucket)
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	cfg, total := &b.Info.Config, int64(b.Info.State.Bytes)
	overhead := 34 // bytes that a stored message takes besides its subject, headers and value
	if cfg.Storage == jetstream.MemoryStorage {
		overhead = 16 // nats-server's figure, which is lower than cleat's
	}
	for _, change := range changes {
		if change.After == nil {
			continue // Deletes come last, so they make no room.
		}
		var revision uint64
		if change.Before != nil {
			revision = change.Before.Revision()
		}
		m := nats.Msg{Header: nats.Header{jetstream.ExpectedLastSubjSeqHeader: {strconv.FormatUint(revision, 10)}}, Data: change.After}
		size := int64(m.Size())
		if c.Message != "" {
			m.Header.Set(api.HeaderMessage, c.Message) // It counts only toward max_payload.
		}
		switch {
		case int64(m.Size()) > c.Conn.MaxPayload():
			problems = append(problems, fmt.Sprintf("%s: %d bytes with headers, but the server's max_payload is %d", change.Key, m.Size(), c.Conn.MaxPayload()))
		case cfg.MaxMsgSize > 0 && size > int64(cfg.MaxMsgSize):
			problems = append(problems, fmt.Sprintf("%s: %d bytes with headers, but the bucket's maximum value size is %d", change.Key, size, cfg.MaxMsgSize))
		}
		if change.Before == nil {
			total += size + int64(overhead+len("$KV..")+len(bucket)+len(change.Key))
		} else if cfg.MaxMsgsPerSubject == 1 {
			total += int64(len(change.After) - len(change.Before.Value()))
		}
	}
	if cfg.MaxBytes > 0 && cfg.Discard == jetstream.DiscardNew && total > max(cfg.MaxBytes, int64(b.Info.State.Bytes)) {
		problems = append(problems, fmt.Sprintf("the bucket would hold at least %d bytes before any pruning, but its maximum size is %d", total, cfg.MaxBytes))
	}
	return problems, nil
}
