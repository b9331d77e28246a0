package kvclient

import (
	"context"
	"errors"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const watchBuffer = 256

// WatchOptions select the entries of a watch.
type WatchOptions struct {
	History, UpdatesOnly, SkipDeletes, NoValues bool
	From                                        uint64 // a revision, or 0
}

// Scan calls fn for the initial entries of a watch.
func (c Client) Scan(ctx context.Context, b *natskv.Bucket, filter string, o WatchOptions, fn func(jetstream.KeyValueEntry) error) error {
	w, err := c.Watch(ctx, b, filter, o)
	if err != nil {
		return err
	}
	return c.ReadInitial(ctx, w, fn)
}

// ScanBucket opens a bucket, scans it, and explains a failure.
func (c Client) ScanBucket(ctx context.Context, bucket, filter string, o WatchOptions, fn func(jetstream.KeyValueEntry) error) error {
	b, err := natskv.Open(ctx, c.JS, bucket)
	if err == nil {
		err = c.Scan(ctx, b, filter, o, fn)
	}
	return Explain(err, bucket, filter)
}

// watcher is a jetstream.KeyWatcher that uses the same ordered consumer as nats.go. Unlike nats.go's watcher, it keeps
// the headers, and finds the keys of a mirror that is in its origin's domain.
type watcher struct {
	updates chan jetstream.KeyValueEntry
	stop    context.CancelFunc
}

func (w *watcher) Updates() <-chan jetstream.KeyValueEntry { return w.updates }

func (w *watcher) Stop() error {
	w.stop()
	for range w.updates { // It is closed once the consumer is deleted.
	}
	return nil
}

// Watch watches a key or a pattern of keys. The entries are of type *Entry.
func (c Client) Watch(ctx context.Context, b *natskv.Bucket, filter string, o WatchOptions) (jetstream.KeyWatcher, error) {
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
	opts := []nats.SubOpt{nats.BindStream(b.Info.Config.Name), nats.OrderedConsumer(), start}
	if o.NoValues {
		opts = append(opts, nats.HeadersOnly())
	}
	ctx, stop := context.WithCancel(ctx)
	creating, started := c.Conn.AwaitStart(ctx, "CONSUMER.CREATE."+b.Info.Config.Name+".>")
	defer started()
	messages := make(chan *nats.Msg, watchBuffer)
	sub, err := js.Subscribe(b.ReadSubject(filter), func(m *nats.Msg) {
		select {
		case messages <- m:
		case <-ctx.Done():
		}
	}, append(opts, nats.Context(creating))...)
	if err != nil {
		stop()
		var refused *nats.APIError
		if errors.As(err, &refused) {
			err = &jetstream.APIError{Code: refused.Code, ErrorCode: jetstream.ErrorCode(refused.ErrorCode), Description: refused.Description}
		}
		return nil, err
	}
	sub.SetClosedHandler(func(string) { stop() })
	w := &watcher{make(chan jetstream.KeyValueEntry, watchBuffer), stop}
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
func (w *watcher) forward(ctx context.Context, b *natskv.Bucket, messages <-chan *nats.Msg, initial uint64, skipDeletes bool) {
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
			e := newEntry(b.Name, &natskv.Entry{Key: strings.TrimPrefix(m.Subject, b.ReadSubject("")), Value: m.Data, Header: m.Header,
				Revision: meta.Sequence.Stream, Created: meta.Timestamp, Operation: kv.OperationIn(m.Header.Get)})
			e.delta = meta.NumPending
			if !skipDeletes || e.entry.Operation == kv.Put {
				send(e)
			}
			if !live {
				initial = min(initial-1, meta.NumPending)
			}
		}
	}
}
