package kvclient

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Writable opens a bucket whose writes carry c.Message and c.Lease as headers. It exists because nats.go's KV API
// cannot send headers.
func (c Client) Writable(ctx context.Context, bucket string) (jetstream.KeyValue, error) {
	store, err := c.JS.KeyValue(ctx, bucket)
	if err != nil || c.Message == "" && c.Lease == "" {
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

// annotate adds c.Message and c.Lease to the headers of a write.
func (c Client) annotate(h nats.Header) {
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
	jetstream.KVCreateOpt
	jetstream.KVDeleteOpt
	ttl      time.Duration
	revision uint64 // expected by a delete
}

// KeyTTL is jetstream.KeyTTL for a bucket from Writable.
func KeyTTL(ttl time.Duration) jetstream.KVCreateOpt {
	return writeOption{KVCreateOpt: jetstream.KeyTTL(ttl), ttl: ttl}
}

// PurgeTTL returns the jetstream.PurgeTTL option in a form that a bucket opened with Writable can also read.
func PurgeTTL(ttl time.Duration) jetstream.KVDeleteOpt {
	return writeOption{KVDeleteOpt: jetstream.PurgeTTL(ttl), ttl: ttl}
}

// annotated is a bucket that adds headers to each write: the user's description of the change, and the lease to which
// the key is attached.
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
		if known.ttl > 0 {
			e.Header.Set(jetstream.MsgTTLHeader, known.ttl.String())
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

// AuditedEntry is an entry together with who wrote it and why, as recorded in its headers.
type AuditedEntry struct {
	Writer  *api.Writer // nil if none was recorded
	Message string

	bucket string
	entry  natskv.Entry
	delta  uint64
}

// Bucket implements jetstream.KeyValueEntry.
func (e *AuditedEntry) Bucket() string { return e.bucket }

// Key implements jetstream.KeyValueEntry.
func (e *AuditedEntry) Key() string { return e.entry.Key }

// Value implements jetstream.KeyValueEntry.
func (e *AuditedEntry) Value() []byte { return e.entry.Value }

// Revision implements jetstream.KeyValueEntry.
func (e *AuditedEntry) Revision() uint64 { return e.entry.Revision }

// Created implements jetstream.KeyValueEntry.
func (e *AuditedEntry) Created() time.Time { return e.entry.Created }

// Delta implements jetstream.KeyValueEntry.
func (e *AuditedEntry) Delta() uint64 { return e.delta }

// Operation implements jetstream.KeyValueEntry.
func (e *AuditedEntry) Operation() jetstream.KeyValueOp {
	switch e.entry.Operation {
	case kv.Delete:
		return jetstream.KeyValueDelete
	case kv.Purge:
		return jetstream.KeyValuePurge
	}
	return jetstream.KeyValuePut
}

// WatchOptions select the entries of a watch.
type WatchOptions struct {
	History, UpdatesOnly, SkipDeletes bool
	From                              uint64 // a revision, or 0
}

// Watch watches a key or a pattern of keys. If the bucket is or was audited, or mirrors an audited bucket, the entries
// are of type *AuditedEntry and audited is true.
func (c Client) Watch(ctx context.Context, store jetstream.KeyValue, filter string, o WatchOptions) (w jetstream.KeyWatcher, audited bool, err error) {
	b, err := natskv.Open(ctx, c.JS, store.Bucket())
	if err != nil {
		return nil, false, err
	}
	if c.hasWriters(ctx, b) {
		w, err = c.watchAudited(ctx, b, filter, o)
		return w, true, err
	}
	var opts []jetstream.WatchOpt
	if o.SkipDeletes {
		opts = append(opts, jetstream.IgnoreDeletes())
	}
	if o.History {
		opts = append(opts, jetstream.IncludeHistory())
	}
	if o.UpdatesOnly {
		opts = append(opts, jetstream.UpdatesOnly())
	}
	if o.From > 0 {
		opts = append(opts, jetstream.ResumeFromRevision(o.From))
	}
	w, err = store.Watch(ctx, filter, opts...)
	return w, false, err
}

// originTimeout bounds the lookup of the stream that a mirror copies. That stream may be offline, or the user may lack
// permission to see it.
const originTimeout = time.Second

func (c Client) hasWriters(ctx context.Context, b *natskv.Bucket) bool {
	cfg := &b.Info.Config
	if m := cfg.Mirror; m != nil {
		prefix := c.APIPrefix()
		if m.External != nil && m.External.APIPrefix != "" {
			prefix = m.External.APIPrefix + "."
		}
		ctx, cancel := context.WithTimeout(ctx, originTimeout)
		defer cancel()
		var origin jetstream.StreamInfo
		if reply, err := c.Conn.RequestWithContext(ctx, prefix+"STREAM.INFO."+m.Name, nil); err != nil || DecodeReply(reply.Data, &origin) != nil {
			return false
		}
		cfg = &origin.Config
	}
	return cfg.Metadata[api.MetadataAudit] != ""
}

// auditedWatcher is a jetstream.KeyWatcher that keeps the headers. It uses the same ordered consumer as nats.go's.
type auditedWatcher struct {
	updates chan jetstream.KeyValueEntry
	stop    context.CancelFunc
}

func (w *auditedWatcher) Updates() <-chan jetstream.KeyValueEntry { return w.updates }

func (w *auditedWatcher) Stop() error {
	w.stop()
	for range w.updates { // It is closed once the consumer is deleted.
	}
	return nil
}

func (c Client) watchAudited(ctx context.Context, b *natskv.Bucket, filter string, o WatchOptions) (jetstream.KeyWatcher, error) {
	if !kv.ValidPattern(filter) {
		return nil, jetstream.ErrInvalidKey
	}
	js, err := c.Conn.JetStream(nats.APIPrefix(c.APIPrefix()), nats.MaxWait(c.Timeout))
	if err != nil {
		return nil, err
	}
	start := nats.DeliverLastPerSubject()
	switch {
	case o.History && o.UpdatesOnly:
		return nil, cli.Usagef("--history cannot be combined with --updates")
	case o.From > 0:
		start = nats.StartSequence(o.From)
	case o.UpdatesOnly:
		start = nats.DeliverNew()
	case o.History:
		start = nats.DeliverAll()
	}
	ctx, stop := context.WithCancel(ctx)
	creating, started := c.Conn.AwaitStart(ctx, "CONSUMER.CREATE."+b.Info.Config.Name+".>")
	defer started()
	messages := make(chan *nats.Msg)
	sub, err := js.Subscribe(b.ReadSubject(filter), func(m *nats.Msg) {
		select {
		case messages <- m:
		case <-ctx.Done():
		}
	}, nats.BindStream(b.Info.Config.Name), nats.OrderedConsumer(), nats.Context(creating), start)
	if err != nil {
		stop()
		var refused *nats.APIError
		if errors.As(err, &refused) {
			err = &jetstream.APIError{Code: refused.Code, ErrorCode: jetstream.ErrorCode(refused.ErrorCode), Description: refused.Description}
		}
		return nil, err
	}
	sub.SetClosedHandler(func(string) { stop() })
	w := &auditedWatcher{make(chan jetstream.KeyValueEntry), stop}
	go func() {
		defer close(w.updates)
		defer func() { _ = sub.Unsubscribe() }()   // The server removes an abandoned consumer by itself.
		initial, _ := sub.InitialConsumerPending() // It fails only if the subscription has ended.
		w.forward(ctx, b, messages, initial, o.SkipDeletes)
	}()
	return w, nil
}

// forward converts messages to entries and sends them to the watcher's channel until ctx is done. As in nats.go, a nil
// entry marks the end of the initial values.
func (w *auditedWatcher) forward(ctx context.Context, b *natskv.Bucket, messages <-chan *nats.Msg, initial uint64, skipDeletes bool) {
	send := func(e jetstream.KeyValueEntry) {
		select {
		case w.updates <- e:
		case <-ctx.Done():
		}
	}
	for live := false; ; {
		if !live && initial == 0 {
			live = true
			send(nil)
		}
		select {
		case <-ctx.Done():
			return
		case m := <-messages:
			meta, err := m.Metadata()
			if err != nil {
				continue // The message is not a consumer delivery.
			}
			e := &AuditedEntry{
				Writer: api.ParseWriter(m.Header.Get(api.HeaderWriter)), Message: m.Header.Get(api.HeaderMessage), bucket: b.Name, delta: meta.NumPending,
				entry: natskv.Entry{Key: strings.TrimPrefix(m.Subject, b.ReadSubject("")), Value: m.Data, Revision: meta.Sequence.Stream,
					Created: meta.Timestamp, Operation: kv.OperationIn(m.Header.Get)},
			}
			if !skipDeletes || e.entry.Operation == kv.Put {
				send(e)
			}
			if !live {
				initial = min(initial-1, meta.NumPending)
			}
		}
	}
}
