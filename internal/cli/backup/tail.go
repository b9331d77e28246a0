package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// Between checkpoints, each tail (a reader of one stream's changes) may always buffer tailBytes. It may buffer more
	// while the total of all tails is below bufferBytes. Beyond that, flow control pauses delivery.
	tailBytes   = 256 << 10
	bufferBytes = 48 << 20

	// tailEventsMax bounds the removals, and the erased revisions, that a tail buffers. An overflow leads to a new full
	// copy.
	tailEventsMax = 1 << 16

	tailHeartbeat = 5 * time.Second
	tailQuiet     = 500 * time.Millisecond // idle time after which a waiting checkpoint requests the consumer's info
)

var (
	errSkipped     = errors.New("the server removed some revisions before they were backed up")
	errInterrupted = errors.New("the consumer was interrupted")
)

// tail receives the new revisions of a stream and its removal events through an ephemeral consumer. It accounts for
// every revision, so it detects a missing one even if the server does not report the gap.
type tail struct {
	source   source
	stream   string
	name     string
	sub      *nats.Subscription
	buffered *atomic.Int64     // bytes, shared by all tails
	timed    *api.StreamConfig // the stream's, if the consumer has api.MetadataDeadlines

	arrived, taken chan struct{}
	stopped        chan struct{}

	mu struct {
		sync.Mutex
		queue     []*storage.Message
		removals  []api.Removal // in the order in which they happened
		erased    map[uint64]api.Erased
		bytes     int64
		last      uint64 // the last revision queued
		delivered uint64 // the last consumer sequence
		drained   bool   // nothing was pending after that delivery
		err       error  // returned after the queued messages
	}
}

// startTail starts to receive the revisions that follow a track's. The caller must stop the returned tail.
func (w *writer) startTail(ctx context.Context, t *track) (*tail, error) {
	metadata := map[string]string{api.MetadataRemovals: "true"}
	var timed *api.StreamConfig
	if t.model.policy.KeyEndFrom != 0 { // Every server reports deadlines by then.
		metadata[api.MetadataDeadlines], timed = "true", &t.base.Config
	}
	return startConsumer(ctx, &tail{source: w.source, stream: t.base.Config.Name, buffered: w.buffered, timed: timed}, t.last, map[string]any{"metadata": metadata})
}

// startListing is like startTail, for nextStored. After revision 0, it receives one consistent view of the stream.
func startListing(ctx context.Context, s source, stream string, after uint64, buffered *atomic.Int64) (*tail, error) {
	options := map[string]any{"headers_only": true, "inactive_threshold": time.Second}
	if after == 0 {
		options["deliver_policy"], options["opt_start_seq"] = "all", 0
	}
	return startConsumer(ctx, &tail{source: s, stream: stream, buffered: buffered}, after, options)
}

func startConsumer(ctx context.Context, t *tail, after uint64, options map[string]any) (*tail, error) {
	s := t.source
	t.name = "cleat-backup-" + nuid.Next()
	t.arrived, t.taken, t.stopped = make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{})
	t.mu.last, t.mu.erased = after, map[uint64]api.Erased{}
	var err error
	if t.sub, err = s.Conn.Subscribe(s.Conn.NewInbox(), t.receive); err != nil {
		return nil, err
	}
	_ = t.sub.SetPendingLimits(-1, -1) // Flow control bounds the backlog. On a closed connection, the request fails too.
	config := map[string]any{
		"name": t.name, "deliver_subject": t.sub.Subject, "deliver_policy": "by_start_sequence", "opt_start_seq": after + 1,
		"ack_policy": "none", "max_deliver": 1, "flow_control": true, "idle_heartbeat": tailHeartbeat, "mem_storage": true,
		"num_replicas": 1,
	}
	maps.Copy(config, options)
	err = s.request(ctx, "CONSUMER.CREATE."+t.stream+"."+t.name, map[string]any{"stream_name": t.stream, "config": config}, new(struct{}))
	if err != nil {
		t.stop()
		return nil, err
	}
	return t, nil
}

// stop frees the buffer. The server deletes the consumer when it notices that the subscription is gone.
func (t *tail) stop() {
	_ = t.sub.Unsubscribe() // It fails only on a closed connection.
	close(t.stopped)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buffered.Add(-t.mu.bytes)
	t.mu.queue, t.mu.bytes, t.mu.err = nil, 0, errInterrupted
}

func (t *tail) receive(m *nats.Msg) {
	if !strings.HasPrefix(m.Reply, "$JS.ACK.") {
		if m.Header.Get("Description") == api.RemovalsDescription {
			t.addEvents(m.Data)
		}
		for _, subject := range []string{m.Reply, m.Header.Get("Nats-Consumer-Stalled")} {
			if subject != "" {
				_ = t.source.Conn.Publish(subject, nil) // The next heartbeat repeats the flow control request.
			}
		}
		return
	}
	for full := t.add(m); full; full = t.full() {
		select {
		case <-t.taken:
		case <-t.stopped:
			return
		}
	}
}

// add queues a delivery and reports whether the buffer is full.
func (t *tail) add(m *nats.Msg) bool {
	meta, err := m.Metadata()
	t.mu.Lock()
	switch {
	case t.mu.err != nil:
	case err != nil || meta.Sequence.Consumer != t.mu.delivered+1 || meta.Sequence.Stream <= t.mu.last:
		t.mu.err = errInterrupted
	default:
		msg := t.decode(m, meta)
		t.mu.queue, t.mu.bytes = append(t.mu.queue, msg), t.mu.bytes+footprint(msg)
		t.mu.last, t.mu.delivered, t.mu.drained = msg.Seq, meta.Sequence.Consumer, meta.NumPending == 0
		t.buffered.Add(footprint(msg))
	}
	t.mu.Unlock()
	loop.Wake(t.arrived)
	return t.full()
}

// decode returns a delivered message in the form of an archive.
func (t *tail) decode(m *nats.Msg, meta *nats.MsgMetadata) *storage.Message {
	msg := &storage.Message{Seq: meta.Sequence.Stream, Time: meta.Timestamp.UnixNano(), Subject: m.Subject, Data: m.Data}
	exact := m.Header[header.ExactDeadline] // The server's value comes first.
	// Without one, the deadline is that of the TTL header, which is also what most configurations derive.
	if c := t.timed; c == nil || len(exact) == 0 && c.AllowMsgTTL && c.SubjectDeleteMarkerTTL%time.Second == 0 {
		msg.Header = encodeHeader(m.Header)
		return msg
	}
	delete(m.Header, header.ExactDeadline)
	if len(exact) > 1 {
		m.Header[header.ExactDeadline] = exact[1:]
	}
	msg.Header = encodeHeader(m.Header)
	deadline := header.Deadline(msg.Header, msg.Time)
	if len(exact) > 0 {
		if at, err := strconv.ParseInt(exact[0], 10, 64); err == nil && at >= storage.NeverExpires {
			deadline = at
		}
	}
	msg.Expires = archive.RecordDeadline(deadline, stream.DerivedDeadline(t.timed, msg))
	return msg
}

func (t *tail) addEvents(body []byte) {
	var events api.RemovalEvents
	err := json.Unmarshal(body, &events)
	defer loop.Wake(t.arrived)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil || t.mu.err != nil || max(len(t.mu.removals), len(t.mu.erased)) >= tailEventsMax {
		return
	}
	t.mu.removals = append(t.mu.removals, events.Removals...)
	for _, e := range events.Erased {
		t.mu.erased[e.Seq] = e
	}
}

func footprint(m *storage.Message) int64 { return int64(m.Size()) + 128 }

func (t *tail) full() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.bytes >= tailBytes && t.buffered.Load() >= bufferBytes
}

// change is the next revision of a stream: a message, or the information that it was erased.
type change struct {
	message *storage.Message // nil if only its erasure is known; without a value if erased is set
	erased  *erased          // nil if the message was delivered
}

// next waits for revision seq, which must already have been written and must directly follow the previous call's. It
// returns errSkipped if the server neither delivers the revision nor reports it as erased. After any error, the tail
// must not be used again.
func (t *tail) next(ctx context.Context, seq uint64, needsSubject bool) (c change, err error) {
	err = t.await(ctx, func() bool {
		if q := t.mu.queue; len(q) > 0 && q[0].Seq == seq {
			c.message = t.pop()
			return true
		}
		if e, ok := t.mu.erased[seq]; ok {
			delete(t.mu.erased, seq)
			c = change{&storage.Message{Seq: seq, Time: e.Time, Subject: e.Subject}, &erased{Seqs: api.SeqSpan{seq, seq}}}
			return true
		}
		for i := 0; i < len(t.mu.removals) && !needsSubject; i++ {
			if span, ok := t.mu.removals[i].Span(seq); ok {
				if len(t.mu.queue) > 0 { // The rest of the span was delivered before it was removed.
					span[1] = min(span.Last(), t.mu.queue[0].Seq-1)
				}
				c.erased = &erased{Seqs: api.SeqSpan{seq, span.Last()}, Until: t.mu.removals[i].Time}
				return true
			}
		}
		return false
	})
	return c, err
}

// pop takes the first message of the queue. The caller holds t.mu.
func (t *tail) pop() (m *storage.Message) {
	m, t.mu.queue[0], t.mu.queue = t.mu.queue[0], nil, t.mu.queue[1:]
	t.mu.bytes -= footprint(m)
	t.buffered.Add(-footprint(m))
	loop.Wake(t.taken)
	return m
}

// nextStored returns the next message, whatever its revision, or nil at the end of the stream.
func (t *tail) nextStored(ctx context.Context) (m *storage.Message, err error) {
	err = t.await(ctx, func() bool {
		if len(t.mu.queue) > 0 {
			m = t.pop()
		}
		return m != nil || t.mu.drained
	})
	if errors.Is(err, errSkipped) {
		return nil, nil
	}
	return m, err
}

// takeRemoval returns the oldest removal that has arrived, if due accepts it.
func (t *tail) takeRemoval(due func(*api.Removal) bool) *api.Removal {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.mu.removals) == 0 || !due(&t.mu.removals[0]) {
		return nil
	}
	r := t.mu.removals[0]
	t.mu.removals = t.mu.removals[1:]
	return &r
}

// awaitRemoval waits until the removal that directly follows revision seq has arrived. Its errors are those of next.
func (t *tail) awaitRemoval(ctx context.Context, seq uint64) error {
	return t.await(ctx, func() bool { return len(t.mu.removals) > 0 && t.mu.removals[0].After <= seq })
}

// await waits until found returns true. found runs with t.mu held. The server sends in order, so if found fails
// although a message is queued, the server has skipped the awaited item, and await returns errSkipped.
func (t *tail) await(ctx context.Context, found func() bool) error {
	for silences := 0; ; {
		t.mu.Lock()
		ok := found()
		passed, delivered, err := len(t.mu.queue) > 0, t.mu.delivered, t.mu.err
		t.mu.Unlock()
		switch {
		case ok:
			return nil
		case passed:
			return errSkipped
		case err != nil:
			return err
		}
		traffic := t.source.Conn.Traffic()
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.arrived:
			continue
		case <-time.After(tailQuiet):
		}
		var info struct {
			Pending   uint64 `json:"num_pending"`
			Delivered struct {
				Consumer uint64 `json:"consumer_seq"`
			} `json:"delivered"`
		}
		ask, cancel := t.source.Conn.Patient(ctx, 4*tailQuiet)
		err = t.source.Request(ask, "CONSUMER.INFO."+t.stream+"."+t.name, nil, &info)
		cancel()
		// Tolerate the first few idle timeouts, because the delivering replica may lag behind the leader.
		switch silences++; {
		case len(t.arrived) > 0:
		case err != nil:
			return fmt.Errorf("%w: %w", errInterrupted, err)
		case silences >= 3 && info.Pending == 0 && info.Delivered.Consumer == delivered:
			return errSkipped
		case silences >= 3 && !traffic.Bulk(): // Otherwise the delivery is waiting for the link.
			return errInterrupted
		}
	}
}

// encodeHeader encodes h as a NATS header block. The lines may not be in their original order, because nats.Header is a
// map.
func encodeHeader(h nats.Header) []byte {
	if len(h) == 0 {
		return nil
	}
	names, size := make([]string, 0, 8), len(header.Empty)
	for name, values := range h {
		names = append(names, name)
		for _, value := range values {
			size += len(name) + len(value) + len(": \r\n")
		}
	}
	slices.Sort(names)
	b := append(make([]byte, 0, size), header.Line...)
	if i := slices.Index(names, api.HeaderWriter); i > 0 { // The server expects the writer first.
		names = slices.Insert(slices.Delete(names, i, i+1), 0, api.HeaderWriter)
	}
	for _, name := range names {
		for _, value := range h[name] {
			b = header.AppendLine(b, name, value)
		}
	}
	return append(b, "\r\n"...)
}
