package kvclient

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Writable opens a bucket whose writes carry c.Message, c.Lease and c.TTL as headers. It exists because nats.go's KV API
// cannot send headers.
func (c Client) Writable(ctx context.Context, bucket string) (jetstream.KeyValue, error) {
	store, err := c.JS.KeyValue(ctx, bucket)
	if err != nil || c.Message == "" && c.Lease == "" && c.TTL == 0 {
		return store, err
	}
	b, err := natskv.Open(ctx, c.JS, bucket)
	if err != nil {
		return nil, err
	}
	return annotated{store, c, b}, c.CheckMessage(b)
}

// CheckMessage fails if the user gave a change message (c.Message) but the bucket is not audited, so its history would
// not show the message.
func (c Client) CheckMessage(b *natskv.Bucket) error {
	if cfg := &b.Info.Config; c.Message == "" || cfg.Mirror != nil || cfg.Metadata[api.MetadataAudit] == "true" {
		return nil
	}
	return &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("--message needs an audited bucket, and %s is not one", b.Name),
		Hints: []string{"enable audit: cleat kv edit " + b.Name + " --audit"}}
}

// annotate adds c.Message, c.Lease and c.TTL to the headers of a write.
func (c Client) annotate(h nats.Header) {
	if c.TTL > 0 {
		h.Set(jetstream.MsgTTLHeader, c.TTL.String())
	}
	if c.Lease != "" {
		h.Set(api.HeaderLease, c.Lease)
	}
	if c.Message != "" {
		h.Set(api.HeaderMessage, c.Message)
	}
}

// writeOption holds the options of a write to a bucket that was opened with Writable. Such a bucket cannot read
// nats.go's own options, because their values are unexported.
type writeOption struct {
	jetstream.KVDeleteOpt
	revision uint64 // expected by a delete
}

// annotated is a bucket that adds headers to each write: the user's description of the change, the lease to which
// the key is attached, and its TTL.
type annotated struct {
	jetstream.KeyValue
	client Client
	bucket *natskv.Bucket
}

func writeAnnotated[O any](ctx context.Context, a annotated, e natskv.Entry, expected *uint64, opts []O) (uint64, error) {
	if !kv.ValidKey(e.Key) {
		return 0, jetstream.ErrInvalidKey
	}
	e.Header = nats.Header{}
	a.client.annotate(e.Header)
	for _, o := range opts {
		known, ok := any(o).(writeOption)
		if !ok {
			return 0, cli.Usagef("--message cannot be combined with the other options of this write")
		}
		if known.revision > 0 {
			expected = &known.revision
		}
	}
	ctx, cancel := context.WithTimeout(ctx, a.client.Timeout)
	defer cancel()
	return a.bucket.Write(ctx, &e, expected)
}

func (a annotated) Put(ctx context.Context, key string, value []byte) (uint64, error) {
	return writeAnnotated[any](ctx, a, natskv.Entry{Key: key, Value: value}, nil, nil)
}

func (a annotated) Update(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	revision, err := writeAnnotated[any](ctx, a, natskv.Entry{Key: key, Value: value}, &revision, nil)
	if natskv.Conflict(err) {
		err = fmt.Errorf("%w: %w", err, jetstream.ErrKeyRevisionMismatch)
	}
	return revision, err
}

func (a annotated) Create(ctx context.Context, key string, value []byte, opts ...jetstream.KVCreateOpt) (uint64, error) {
	e := natskv.Entry{Key: key, Value: value}
	revision, err := writeAnnotated(ctx, a, e, new(uint64), opts)
	if natskv.Conflict(err) {
		if last, failed := a.bucket.Last(ctx, key); failed == nil && !last.Exists() {
			return writeAnnotated(ctx, a, e, &last.Revision, opts)
		}
	}
	return revision, err
}

func (a annotated) Delete(ctx context.Context, key string, opts ...jetstream.KVDeleteOpt) error {
	_, err := writeAnnotated(ctx, a, natskv.Entry{Key: key, Operation: kv.Delete}, nil, opts)
	return err
}

func (a annotated) Purge(ctx context.Context, key string, opts ...jetstream.KVDeleteOpt) error {
	_, err := writeAnnotated(ctx, a, natskv.Entry{Key: key, Operation: kv.Purge}, nil, opts)
	return err
}

// Audited reports whether the bucket's entries may name their writers: it is or was audited, or mirrors such a bucket.
func (c Client) Audited(ctx context.Context, b *natskv.Bucket) bool {
	cfg := b.WriteConfig(ctx)
	return cfg != nil && cfg.Metadata[api.MetadataAudit] != ""
}
