package natskv

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	heartbeat     = 2 * time.Second
	silenceMax    = 3 * heartbeat
	deleteTimeout = time.Second
)

// ErrInterrupted means that a watch may have missed entries. The caller can start a new one.
var ErrInterrupted = errors.New("the watch was interrupted")

// ErrReplaced means that another bucket has taken the name of the one that was followed.
var ErrReplaced = errors.New("the bucket was restored or recreated")

// WatchOptions select the entries of a watch.
type WatchOptions struct {
	Filter   string // a key or a pattern of keys
	From     uint64 // the first revision; 0 starts with the latest entry of each key
	NoValues bool

	History, UpdatesOnly bool // without From: start with every stored revision, or with none
	Resume               bool // for Follow: continue after the last entry instead of starting over
}

// Watcher delivers entries in revision order. It belongs to one goroutine.
type Watcher struct {
	bucket   *Bucket
	consumer string
	sub      *nats.Subscription
	messages chan *nats.Msg
	status   chan nats.Status
	stopped  chan struct{}

	queuedBytes atomic.Int64  // in messages
	taken       chan struct{} // see AwaitRoom

	received uint64
	initial  uint64 // the number of entries in the initial view
	live     bool   // Next has reported the end of the initial view
}

// Watch starts a watch. ctx bounds only the start. The caller must stop the watcher.
func (b *Bucket) Watch(ctx context.Context, o WatchOptions) (*Watcher, error) {
	if !kv.ValidPattern(o.Filter) {
		return nil, jetstream.ErrInvalidKey
	}
	nc := b.Conn()
	w := &Watcher{bucket: b, messages: make(chan *nats.Msg, 64), stopped: make(chan struct{}), taken: make(chan struct{}, 1)}
	var err error
	w.sub, err = nc.Subscribe(nc.NewInbox(), func(m *nats.Msg) {
		w.queuedBytes.Add(int64(m.Size()))
		select {
		case w.messages <- m:
		case <-w.stopped:
		}
	})
	if err != nil {
		return nil, err
	}
	w.status = nc.StatusChanged(nats.RECONNECTING, nats.CLOSED)
	_ = w.sub.SetPendingLimits(-1, -1) // Flow control bounds the backlog. On a closed connection, the next call fails too.
	cfg := jetstream.ConsumerConfig{
		DeliverSubject: w.sub.Subject, FilterSubject: b.readPrefix + o.Filter, HeadersOnly: o.NoValues,
		DeliverPolicy: jetstream.DeliverLastPerSubjectPolicy, AckPolicy: jetstream.AckNonePolicy, MaxDeliver: 1,
		FlowControl: true, IdleHeartbeat: heartbeat, MemoryStorage: true, Replicas: 1,
	}
	switch {
	case o.From > 0:
		cfg.DeliverPolicy, cfg.OptStartSeq = jetstream.DeliverByStartSequencePolicy, o.From
	case o.UpdatesOnly:
		cfg.DeliverPolicy = jetstream.DeliverNewPolicy
	case o.History:
		cfg.DeliverPolicy = jetstream.DeliverAllPolicy
	}
	consumer, err := b.js.CreateOrUpdatePushConsumer(ctx, b.Info.Config.Name, cfg)
	if err != nil {
		w.Stop()
		return nil, err
	}
	info := consumer.CachedInfo()
	w.consumer, w.initial = info.Name, info.NumPending+info.Delivered.Consumer
	return w, nil
}

// Next returns the next entry. It returns nil once, to mark the end of the initial values. After any error other than
// that of ctx, the watcher must not be used again.
func (w *Watcher) Next(ctx context.Context) (*Entry, error) {
	if !w.live && w.received >= w.initial {
		w.live = true
		return nil, nil
	}
	silence := time.NewTimer(silenceMax)
	defer silence.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-w.status:
			return nil, fmt.Errorf("%w: the connection was lost", ErrInterrupted)
		case <-silence.C:
			return nil, fmt.Errorf("%w: the server sent nothing for %s", ErrInterrupted, silenceMax)
		case m := <-w.messages:
			w.noteTaken(m.Size())
			if strings.HasPrefix(m.Reply, "$JS.ACK.") {
				return w.entry(m)
			}
			if err := w.control(m); err != nil {
				return nil, err
			}
			if w.live { // Heartbeats must not prolong an initial view that makes no progress.
				silence.Reset(silenceMax)
			}
		}
	}
}

func (w *Watcher) entry(m *nats.Msg) (*Entry, error) {
	meta, err := m.Metadata()
	if err != nil {
		return nil, err
	}
	if w.received++; meta.Sequence.Consumer != w.received {
		return nil, fmt.Errorf("%w: a message was lost", ErrInterrupted)
	}
	if meta.NumPending == 0 {
		w.initial = w.received
	}
	return &Entry{Key: strings.TrimPrefix(m.Subject, w.bucket.readPrefix), Value: m.Data, Header: m.Header,
		Revision: meta.Sequence.Stream, Created: meta.Timestamp, Operation: kv.OperationIn(m.Header.Get), Pending: meta.NumPending}, nil
}

// control handles a heartbeat, a flow control request or another status message.
func (w *Watcher) control(m *nats.Msg) error {
	if status := m.Header.Get("Status"); status != "100" {
		return fmt.Errorf("%w: %s %s", ErrInterrupted, status, m.Header.Get("Description"))
	}
	if sent := m.Header.Get("Nats-Last-Consumer"); sent != "" && sent != strconv.FormatUint(w.received, 10) {
		return fmt.Errorf("%w: a message was lost", ErrInterrupted)
	}
	for _, subject := range []string{m.Reply, m.Header.Get("Nats-Consumer-Stalled")} {
		if subject != "" {
			return w.bucket.Conn().Publish(subject, nil)
		}
	}
	return nil
}

// Stop ends the watch.
func (w *Watcher) Stop() {
	nc := w.bucket.Conn()
	close(w.stopped)
	nc.RemoveStatusListener(w.status)
	// Errors from unsubscribing and from deleting the consumer are ignored, because the server removes a consumer
	// without a subscriber after a few seconds.
	_ = w.sub.Unsubscribe()
	if w.consumer != "" && nc.IsConnected() {
		ctx, cancel := context.WithTimeout(context.Background(), deleteTimeout)
		defer cancel()
		_ = w.bucket.js.DeleteConsumer(ctx, w.bucket.Info.Config.Name, w.consumer)
	}
}

// Scan calls fn for the latest entry of each matching key, including delete markers. The entries form one consistent
// view of the bucket, unless Scan returns an error.
func (b *Bucket) Scan(ctx context.Context, o WatchOptions, fn func(*Entry)) error {
	w, err := b.Watch(ctx, o)
	if err != nil {
		return err
	}
	defer w.Stop()
	for {
		e, err := w.Next(ctx)
		if e == nil {
			return err
		}
		fn(e)
	}
}

// Follow watches the bucket until ctx is done or the connection is closed for good. After an interruption it starts a
// new watch, which delivers the initial values again unless o.Resume is set. fn receives each result of Watcher.Next,
// and the error if a watch fails to start. If the bucket was replaced, so that a watch cannot resume, fn receives
// ErrReplaced and then the new bucket's initial values.
func (b *Bucket) Follow(ctx context.Context, o WatchOptions, fn func(*Entry, error)) {
	const pauseMin, pauseMax = 100 * time.Millisecond, 2 * time.Second
	for pause, first := pauseMin, true; !b.Conn().IsClosed(); pause, first = min(2*pause, pauseMax), false {
		var err error
		if o.Resume && !first {
			var now *Bucket
			if now, err = Open(ctx, b.js, b.Name); err == nil && !now.Info.Created.Equal(b.Info.Created) {
				b, o.From, o.UpdatesOnly = now, 0, false
				fn(nil, ErrReplaced)
			} else if o.UpdatesOnly && o.From == 0 {
				o.From = b.Info.State.LastSeq + 1
			}
		}
		if err == nil {
			err = b.watchUntilError(ctx, o, func(e *Entry) {
				if pause = pauseMin; o.Resume && e != nil {
					o.From = e.Revision + 1
				}
				fn(e, nil)
			})
		}
		if ctx.Err() != nil {
			return
		}
		fn(nil, err)
		Failover(b.Conn(), err, pause > pauseMin)
		if !loop.Sleep(ctx, pause) {
			return
		}
	}
}

func (b *Bucket) watchUntilError(ctx context.Context, o WatchOptions, fn func(*Entry)) error {
	w, err := b.Watch(ctx, o)
	if err != nil {
		return err
	}
	defer w.Stop()
	for {
		e, err := w.Next(ctx)
		if err != nil {
			return err
		}
		fn(e)
	}
}
