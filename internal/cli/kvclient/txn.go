package kvclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	batchSequenceHeader = "Nats-Batch-Sequence"
	batchCommitHeader   = "Nats-Batch-Commit"
)

// TxnResult is a committed transaction.
type TxnResult struct {
	Bucket   string `json:"bucket"`
	Revision uint64 `json:"revision"` // of the last change
	Changes  uint64 `json:"changes"`
}

// Transact commits the steps as one atomic batch.
func (c Client) Transact(ctx context.Context, bucket string, steps []Step) (*TxnResult, error) {
	store, err := c.Writable(ctx, bucket)
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	origin, err := c.allowTransactions(ctx, bucket)
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	if origin != "" { // Like put, write to the origin of a mirror.
		return c.Transact(ctx, origin, steps)
	}
	for i := range steps {
		if s := &steps[i]; s.op == "create" { // A deleted key counts as absent, so expect the revision of its marker.
			revision := uint64(0)
			if e, err := newest(ctx, store, s.key); err != nil {
				return nil, Explain(err, bucket, s.key)
			} else if e != nil && e.Operation() != jetstream.KeyValuePut {
				revision = e.Revision()
			}
			s.revision = &revision
		}
	}
	batch, changes := members(steps)
	revision, err := c.sendBatch(ctx, c.batchMessages(bucket, batch))
	switch {
	case natskv.Conflict(err):
		return nil, explainTransaction(ctx, store, steps, err)
	case tooLarge(err):
		longest := slices.MaxFunc(steps, func(a, b Step) int { return len(a.value) - len(b.value) })
		return nil, &cli.Error{Code: cli.ExitCode(err), Err: fmt.Errorf("nothing was changed: %w", err), Hints: []string{
			fmt.Sprintf("line %d: key %s has the largest value (%s); the transaction headers add about 150 bytes", longest.line, longest.key, cli.Plural(len(longest.value), "byte")),
			"show the bucket's limits: cleat kv info " + bucket}}
	case err != nil:
		return nil, Explain(err, bucket, "")
	}
	return &TxnResult{Bucket: bucket, Revision: revision, Changes: uint64(changes)}, nil
}

// newest returns the latest entry of a key, which may be a delete marker, or nil.
func newest(ctx context.Context, store jetstream.KeyValue, key string) (jetstream.KeyValueEntry, error) {
	all, err := store.History(ctx, key)
	if errors.Is(err, jetstream.ErrKeyNotFound) || err == nil && len(all) == 0 {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return all[len(all)-1], nil
}

// tooLarge reports whether err means that a write exceeded the size limit of the bucket or the server.
func tooLarge(err error) bool {
	var api *jetstream.APIError
	return errors.Is(err, nats.ErrMaxPayload) || errors.As(err, &api) && api.ErrorCode == 10054
}

// allowTransactions enables atomic batches on the bucket if necessary. If the bucket is a mirror, it changes nothing
// and returns the name of the origin bucket.
func (c Client) allowTransactions(ctx context.Context, bucket string) (origin string, err error) {
	s, err := c.JS.Stream(ctx, kv.StreamName(bucket))
	if err != nil {
		return "", err
	}
	cfg := s.CachedInfo().Config
	if m := cfg.Mirror; m != nil {
		origin, ok := kv.BucketName(m.Name)
		if m.External != nil || !ok {
			return "", &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("bucket %s mirrors stream %s in another domain or account", bucket, m.Name),
				Hints: []string{"write to the origin instead: use --js-domain DOMAIN or another --context"}}
		}
		return origin, nil
	}
	if cfg.AllowAtomicPublish {
		return "", nil
	}
	// Without the server's metadata, the update keeps a setting that was added since the configuration was read.
	cfg.AllowAtomicPublish, cfg.Metadata = true, api.WithoutServerMetadata(cfg.Metadata)
	_, err = c.JS.UpdateStream(ctx, cfg)
	if err = c.Explain(err); cli.ExitCode(err) == cli.ExitAuth {
		return "", &cli.Error{Code: cli.ExitAuth, Err: fmt.Errorf("bucket %s does not have transactions enabled, and you lack the permission to enable them: %w", bucket, err),
			Hints: []string{"the first transaction by a user who may edit the bucket enables them for all users"}}
	}
	return "", err
}

// batchMessages returns the messages of an atomic batch.
func (c Client) batchMessages(bucket string, steps []member) (messages []*nats.Msg) {
	id := nuid.Next()
	for i, s := range steps {
		m := nats.NewMsg(c.putSubject(bucket, s.key))
		m.Data = s.value
		c.annotate(m.Header)
		m.Header.Set("Nats-Batch-Id", id)
		m.Header.Set(batchSequenceHeader, strconv.Itoa(i+1))
		if s.revision != nil {
			m.Header.Set("Nats-Expected-Last-Subject-Sequence", strconv.FormatUint(*s.revision, 10))
		}
		if s.ttl != "" {
			m.Header.Set("Nats-TTL", s.ttl)
		}
		if s.about != "" {
			m.Header.Set("Nats-Expected-Last-Subject-Sequence-Subject", kv.Subject(bucket, s.about))
		}
		switch s.op {
		case "del", "delete":
			kv.Delete.SetHeaders(m.Header.Set)
		case "purge":
			kv.Purge.SetHeaders(m.Header.Set)
		}
		if i == len(steps)-1 {
			m.Header.Set(batchCommitHeader, "1")
		}
		messages = append(messages, m)
	}
	return messages
}

// sendBatch publishes the messages of an atomic batch, and returns the revision of the last one.
func (c Client) sendBatch(ctx context.Context, messages []*nats.Msg) (uint64, error) {
	last := len(messages) - 1
	for _, m := range messages[:last] {
		if err := c.Conn.PublishMsg(m); err != nil {
			return 0, err
		}
	}
	wait, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	answer, err := c.Conn.RequestMsgWithContext(wait, messages[last])
	if err != nil {
		return 0, err
	}
	var ack struct {
		Seq uint64 `json:"seq"`
	}
	err = natskv.DecodeReply(answer.Data, &ack)
	return ack.Seq, err
}

// explainTransaction turns the error of a rejected transaction into one that names the input lines whose preconditions
// failed.
func explainTransaction(ctx context.Context, store jetstream.KeyValue, steps []Step, cause error) error {
	e := &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("nothing was changed: %w", cause)}
	for _, s := range steps {
		if s.revision == nil {
			continue
		}
		now, err := newest(ctx, store, s.key)
		switch {
		case err != nil:
		case now == nil && *s.revision != 0:
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s does not exist", s.line, s.key))
		case now != nil && now.Revision() != *s.revision && s.op == "create":
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s exists, at revision %d", s.line, s.key, now.Revision()))
		case now != nil && now.Revision() != *s.revision:
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s is at revision %d, not %d", s.line, s.key, now.Revision(), *s.revision))
		}
	}
	return e
}
