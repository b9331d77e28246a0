package kvclient

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const watchBuffer = 256

// WatchOptions select the entries of a watch.
type WatchOptions struct {
	History, SkipDeletes, NoValues bool

	// Only for Tail.
	UpdatesOnly bool
	From        uint64 // a revision, or 0
}

// Scan calls fn for the initial entries of a watch, which are of type *Entry. It fails if the server is silent for longer
// than the timeout.
//
// It uses the same ordered consumer as nats.go. Unlike nats.go's watcher, it keeps the headers, and finds the keys of a
// mirror that is in its origin's domain.
func (c Client) Scan(ctx context.Context, b *natskv.Bucket, filter string, o WatchOptions, fn func(jetstream.KeyValueEntry) error) error {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	messages := make(chan *nats.Msg, watchBuffer)
	sub, err := c.subscribe(watching, b, filter, o, messages)
	if err != nil {
		return err
	}
	sub.SetClosedHandler(func(string) { stop() })
	defer func() { _ = sub.Unsubscribe() }() // The server removes an abandoned consumer by itself.

	silence := time.NewTimer(c.Timeout)
	defer silence.Stop()
	left, _ := sub.InitialConsumerPending() // It fails only if the subscription has ended.
	for left > 0 {
		select {
		case <-watching.Done():
			return cmp.Or(ctx.Err(), errors.New("the server ended the watch"))
		case <-silence.C:
			return context.DeadlineExceeded
		case m := <-messages:
			meta, err := m.Metadata()
			if err != nil {
				continue // The message is not a consumer delivery.
			}
			left = min(left-1, meta.NumPending)
			e := newEntry(b.Name, &natskv.Entry{Key: strings.TrimPrefix(m.Subject, b.ReadSubject("")), Value: m.Data, Header: m.Header,
				Revision: meta.Sequence.Stream, Created: meta.Timestamp, Operation: kv.OperationIn(m.Header.Get)})
			if e.delta = meta.NumPending; o.SkipDeletes && e.entry.Operation != kv.Put {
				continue
			}
			if err := fn(e); err != nil {
				return err
			}
			silence.Reset(c.Timeout)
		}
	}
	return nil
}

// ScanBucket opens a bucket, scans it, and explains a failure.
func (c Client) ScanBucket(ctx context.Context, bucket, filter string, o WatchOptions, fn func(jetstream.KeyValueEntry) error) error {
	b, err := natskv.Open(ctx, c.JS, bucket)
	if err == nil {
		err = c.Scan(ctx, b, filter, o, fn)
	}
	return Explain(err, bucket, filter)
}

// subscribe starts the consumer of a scan, and sends its deliveries to messages until ctx is done.
func (c Client) subscribe(ctx context.Context, b *natskv.Bucket, filter string, o WatchOptions, messages chan<- *nats.Msg) (*nats.Subscription, error) {
	if !kv.ValidPattern(filter) {
		return nil, jetstream.ErrInvalidKey
	}
	js, err := c.Conn.JetStream(nats.APIPrefix(c.APIPrefix()), nats.MaxWait(c.Timeout))
	if err != nil {
		return nil, err
	}
	start := nats.DeliverLastPerSubject()
	if o.History {
		start = nats.DeliverAll()
	}
	opts := []nats.SubOpt{nats.BindStream(b.Info.Config.Name), nats.OrderedConsumer(), start}
	if o.NoValues {
		opts = append(opts, nats.HeadersOnly())
	}
	creating, started := c.Conn.AwaitStart(ctx, "CONSUMER.CREATE."+b.Info.Config.Name+".>")
	defer started()
	sub, err := js.Subscribe(b.ReadSubject(filter), func(m *nats.Msg) {
		select {
		case messages <- m:
		case <-ctx.Done():
		}
	}, append(opts, nats.Context(creating))...)
	if refused, ok := errors.AsType[*nats.APIError](err); ok {
		err = &jetstream.APIError{Code: refused.Code, ErrorCode: jetstream.ErrorCode(refused.ErrorCode), Description: refused.Description}
	}
	return sub, err
}
