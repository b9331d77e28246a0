package kvclient

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Writer writes keys with its client's Message, Lease and TTL.
type Writer struct {
	client   Client
	bucket   *natskv.Bucket
	gettable subject.Scope // the keys that the user may get; empty if the server does not report them
}

// Writable opens a bucket for writes.
func (c Client) Writable(ctx context.Context, bucket string) (*Writer, error) {
	b, gettable, err := natskv.OpenWithGettable(ctx, c.JS, bucket)
	if err != nil {
		return nil, err
	}
	return &Writer{c, b, subject.Scope(gettable)}, c.CheckMessage(b)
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

// header returns c.Message, c.Lease and c.TTL as the headers of a write.
func (c Client) header() nats.Header {
	h := nats.Header{}
	if c.TTL > 0 {
		h.Set(jetstream.MsgTTLHeader, c.TTL.String())
	} else if c.TTL == NeverExpires {
		h.Set(jetstream.MsgTTLHeader, "never")
	}
	if c.Lease != "" {
		h.Set(api.HeaderLease, c.Lease)
	}
	if c.Message != "" {
		h.Set(api.HeaderMessage, c.Message)
	}
	return h
}

// Put sets the value of a key.
func (w *Writer) Put(ctx context.Context, key string, value []byte) (uint64, error) {
	return w.write(ctx, natskv.Entry{Key: key, Value: value}, nil)
}

// Update sets the value of a key that is at the given revision.
func (w *Writer) Update(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	return mismatch(w.write(ctx, natskv.Entry{Key: key, Value: value}, &revision))
}

// mismatch marks a conflict as that of an update, which Explain tells from that of a create.
func mismatch(revision uint64, err error) (uint64, error) {
	if natskv.WrongRevision(err) {
		err = fmt.Errorf("%w: %w", err, jetstream.ErrKeyRevisionMismatch)
	}
	return revision, err
}

// Create sets the value of a key that is new or deleted.
func (w *Writer) Create(ctx context.Context, key string, value []byte) (uint64, error) {
	e := natskv.Entry{Key: key, Value: value}
	revision, err := w.write(ctx, e, new(uint64))
	if natskv.WrongRevision(err) {
		if last, failed := w.bucket.Last(ctx, key); failed == nil && !last.Exists() {
			if revision, err = w.write(ctx, e, &last.Revision); natskv.WrongRevision(err) { // The marker may have been compacted.
				return w.write(ctx, e, new(uint64))
			}
		}
	}
	return revision, err
}

// Delete stores a delete marker for a key.
func (w *Writer) Delete(ctx context.Context, key string) error {
	_, err := w.write(ctx, natskv.Entry{Key: key, Operation: kv.Delete}, nil)
	return err
}

// Purge replaces a key's history with a marker, and returns its revision.
func (w *Writer) Purge(ctx context.Context, key string) (revision uint64, err error) {
	return w.write(ctx, natskv.Entry{Key: key, Operation: kv.Purge}, nil)
}

func (w *Writer) write(ctx context.Context, e natskv.Entry, expected *uint64) (uint64, error) {
	if !kv.ValidKey(e.Key) {
		return 0, jetstream.ErrInvalidKey
	}
	if e.Operation != kv.Put {
		return w.send(ctx, e, expected)
	}
	puts := []overwrite{{natskv.Entry{Key: e.Key}, w.client.header()}}
	if expected == nil || *expected != 0 {
		rules, _ := w.rules(ctx)
		if err := w.checkPriors(ctx, rules, puts); err != nil {
			return 0, err
		}
	}
	revision, err := w.send(ctx, e, expected)
	if err == nil {
		w.client.warnOfLifetimes(ctx, w.bucket, puts)
		w.warnOfTypes(ctx, keyfile.Keys{e.Key: e.Value})
	}
	return revision, err
}

// send is write for any key that the server accepts. Like nats.go, it briefly retries a write that reached no stream.
func (w *Writer) send(ctx context.Context, e natskv.Entry, expected *uint64) (uint64, error) {
	e.Header = w.client.header()
	for retries := 0; ; retries++ {
		revision, err := w.bucket.Write(ctx, &e, expected)
		if !natskv.NoResponders(err) {
			return revision, err
		}
		if retries == jetstream.DefaultPubRetryAttempts || !loop.Sleep(ctx, jetstream.DefaultPubRetryWait) {
			return 0, jetstream.ErrNoStreamResponse
		}
	}
}

// Audited reports whether the bucket's entries may name their writers: it is or was audited, or mirrors such a bucket.
func (c Client) Audited(ctx context.Context, b *natskv.Bucket) bool {
	cfg := b.WriteConfig(ctx)
	return cfg != nil && cfg.Metadata[api.MetadataAudit] != ""
}
