package jetstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Sizes of what a backup is sent in, as clients may ask for them, and how long a client may take
// until it asks for more.
const (
	chunkBytes, chunkBytesMin, chunkBytesMax    = 128 << 10, 1 << 10, 1 << 20
	windowBytes, windowBytesMin, windowBytesMax = 8 << 20, 1 << 10, 32 << 20
	backupStall                                 = 10 * time.Second
	subscribeWait, subscribePoll                = 500 * time.Millisecond, 2 * time.Millisecond
)

// backups are the backups that are on their way out or in. Each has goroutines of its own; they end
// with the service.
type backups struct {
	ctx    context.Context
	cancel context.CancelFunc
	group  sync.WaitGroup
	mu     sync.Mutex
	serial uint64 // of the next
	ended  bool

	restores activeRestores
}

func newBackups() *backups {
	b := new(backups)
	b.ctx, b.cancel = context.WithCancel(context.Background())
	return b
}

// begin takes one of the account's slots. The id is unique within this run of the server.
func (b *backups) begin(t *tenant.Account) (id string, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended || !t.Backups.Take(1) {
		return "", false
	}
	b.serial++
	b.group.Add(1)
	return randomName() + strconv.FormatUint(b.serial, 36), true
}

func (b *backups) end(t *tenant.Account) {
	t.Backups.Add(-1)
	b.group.Done()
}

// close stops all and waits for them.
func (b *backups) close() {
	b.mu.Lock()
	b.ended = true
	b.mu.Unlock()
	b.cancel()
	b.group.Wait()
}

// streamSnapshot sends a backup of a stream as it is at one moment, from a replica.
func (c *call) streamSnapshot() {
	cs := c.find(c.name())
	if cs == nil {
		return
	}
	var req api.StreamSnapshotRequest
	if !c.decode(&req) {
		return
	}
	to, _ := broker.SplitAddress(req.DeliverSubject)
	if !subject.ValidLiteral(to) || c.via == nil && to != req.DeliverSubject {
		c.refuse(api.ErrDeliverSubjectNotValid)
		return
	}
	if r := c.by.Reach(c.account.broker, to, "", true); c.via == nil && r != broker.ReachAll {
		req.DeliverSubject = broker.Address(to, r)
		c.body, _ = json.Marshal(&req) // For another server. Our own type, always encodable.
	}
	c.atReplica(cs, func() {
		c.read(cs, func(m *stream.Stream) {
			id, ok := c.svc.backups.begin(c.tenant())
			if !ok {
				c.refuse(api.ErrTooManyRequests)
				return
			}
			go c.sendSnapshot(cs, m, &req, id)
		})
	})
}

func (c *call) sendSnapshot(cs *cluster.Stream, m *stream.Stream, req *api.StreamSnapshotRequest, id string) {
	defer c.contain()
	defer c.svc.backups.end(c.tenant())
	frozen := m.Freeze()
	defer frozen.Release()
	storage.NameReader(frozen, "a stream backup")
	w := newChunks(c, cs.Name(), req, id)
	defer w.close()
	state := stream.StateOf(frozen)
	cfg, consumers := cs.Config().ForBackup().Stamped("", 0), consumersOf(m, req.NoConsumers)
	state.Consumers = len(consumers) // By which readers know where the messages begin.
	c.respond(&api.StreamSnapshotResponse{Header: c.header(), Config: &cfg, State: &state})
	begun := time.Now().UTC()
	c.adviseBackup(cs.Name(), "SNAPSHOT_CREATE", "snapshot_create", &streamAdvisory{State: &state})
	w.awaitSubscriber()
	err := writeArchive(w, m, frozen, &cfg, &state, consumers)
	if err == nil && len(w.buf) > 0 {
		err = w.send(c.request.NameChunks) // As on nats-server, the last chunk needs no confirmation.
	}
	if err != nil && c.svc.backups.ctx.Err() == nil {
		c.svc.log.Warn("Stream backup ended early", "account", cs.Account(), "stream", cs.Name(), "error", err)
	}
	w.status(err)
	done := &streamAdvisory{Start: &begun, End: now()}
	if err != nil {
		done.Error = err.Error()
	}
	c.adviseBackup(cs.Name(), "SNAPSHOT_COMPLETE", "snapshot_complete", done)
}

func now() *time.Time {
	t := time.Now().UTC()
	return &t
}

// consumersOf lists the durable consumers of a stream for its backup.
func consumersOf(m *stream.Stream, none bool) (all []*backup.Consumer) {
	if none {
		return nil
	}
	for _, e := range m.Consumers().List() {
		if e.Config.Durable == "" {
			continue
		}
		all = append(all, &backup.Consumer{Config: e.Config, State: stateOfConsumer(m.Consumers().Acks(e))})
	}
	return all
}

func stateOfConsumer(acks *consumer.Acks) (s backup.ConsumerState) {
	delivered, floor := acks.Delivered(), acks.Floor()
	s.Delivered = api.SequenceInfo{Consumer: delivered.Consumer, Stream: delivered.Stream}
	s.AckFloor = api.SequenceInfo{Consumer: floor.Consumer, Stream: floor.Stream}
	for _, u := range acks.Unsettled() {
		if s.Pending == nil {
			s.Pending, s.Redelivered = make(map[uint64]backup.Pending), make(map[uint64]uint64)
		}
		s.Pending[u.Seq] = backup.Pending{Sequence: u.Consumer, Timestamp: u.At}
		if u.Count > 1 {
			s.Redelivered[u.Seq] = uint64(u.Count - 1)
		}
	}
	return s
}

func writeArchive(to *chunks, m *stream.Stream, frozen storage.Frozen, cfg *api.StreamConfig, state *api.StreamState, consumers []*backup.Consumer) error {
	at := state.LastTime.UnixNano()
	lineage, err := m.Lineage(frozen)
	if err != nil {
		return err
	}
	w, err := backup.NewLineageWriter(to, state, lineage, at)
	if err != nil {
		return err
	}
	for _, c := range consumers {
		if err := w.Consumer(c, at); err != nil {
			return err
		}
	}
	write := func(stored *storage.Message) error {
		saved := *stored
		saved.Expires = backup.RecordDeadline(stored.Expires, stream.DerivedDeadline(cfg, stored))
		return w.Message(&saved)
	}
	if err := frozen.Walk(write, func(string, []byte) error { return nil }); err != nil {
		return err
	}
	return w.Close()
}

// chunks is a Writer that sends what it is given, and no more than a window ahead of what the client
// has confirmed.
type chunks struct {
	ctx           context.Context
	account       *broker.Account
	to, ack       string // subjects: of the chunks, and what begins those of their confirmations
	bucket        bool
	chunk, window int
	buf           []byte
	index         int
	sub           *broker.Sub

	mu struct {
		sync.Mutex
		unconfirmed int
	}
	moved   chan struct{} // a chunk was confirmed, or somebody listens
	unwatch func()
}

// Why the client gets no more; their texts are those that clients know.
var (
	errNoInterest = errors.New("408 No Interest")
	errNoFlow     = errors.New("408 No Flow Response")
)

func newChunks(c *call, name string, req *api.StreamSnapshotRequest, id string) *chunks {
	bounded := func(n, usual, least, most int) int {
		if n <= 0 {
			return usual
		}
		return min(max(n, least), most)
	}
	w := &chunks{
		ctx: c.svc.backups.ctx, account: c.account.broker, to: req.DeliverSubject, bucket: kv.IsBucket(name),
		ack:    "$JS.SNAPSHOT.ACK." + name + "." + id + ".",
		chunk:  bounded(req.ChunkSize, chunkBytes, chunkBytesMin, chunkBytesMax),
		window: bounded(req.WindowSize, windowBytes, windowBytesMin, windowBytesMax),
		moved:  make(chan struct{}, 1),
	}
	subj, _ := broker.SplitAddress(w.to)
	w.unwatch = c.account.broker.WatchInterest(subj, "", func(bool) { w.wake() })
	w.sub = c.account.broker.SubscribeWide(w.ack+">", "", w.onConfirmed)
	return w
}

// onConfirmed hears that a chunk has arrived: its size is the token before the last of the subject.
func (w *chunks) onConfirmed(m *broker.Msg) {
	size, _, _ := strings.Cut(strings.TrimPrefix(m.Subject, w.ack), ".")
	n, err := strconv.Atoi(size)
	if err != nil || n <= 0 {
		return
	}
	w.mu.Lock()
	w.mu.unconfirmed = max(0, w.mu.unconfirmed-n)
	w.mu.Unlock()
	w.wake()
}

func (w *chunks) wake() {
	select {
	case w.moved <- struct{}{}:
	default:
	}
}

func (w *chunks) Write(b []byte) (int, error) {
	n := len(b)
	for len(w.buf)+len(b) >= w.chunk {
		part := w.chunk - len(w.buf)
		w.buf, b = append(w.buf, b[:part]...), b[part:]
		if err := w.send(true); err != nil {
			return 0, err
		}
	}
	w.buf = append(w.buf, b...)
	return n, nil
}

// send sends the buffer as one chunk, once the window has room for it.
func (w *chunks) send(withReply bool) error {
	if err := w.room(len(w.buf)); err != nil {
		return err
	}
	claim := broker.Claim{Kind: broker.ClaimDelivery}
	defer claim.Release()
	if err := awaitClaim(w.ctx, &claim, w.account, w.to, w.buf); err != nil {
		return err
	}
	reply, class, content := "", broker.ClassDirect, broker.ContentOther
	w.index++
	if withReply {
		reply, class = fmt.Sprintf("%s%d.%d", w.ack, len(w.buf), w.index), broker.ClassChunk
	}
	if w.bucket {
		content = broker.ContentPrivate
	}
	w.account.PublishAs(nil, class, content, w.to, reply, nil, w.buf)
	w.buf = w.buf[:0]
	return nil
}

// awaitSubscriber gives the client a moment to subscribe. Some do so only after the reply, and have
// had a wildcard for their inboxes before, behind which nobody knows the subject yet.
func (w *chunks) awaitSubscriber() {
	for end := time.Now().Add(subscribeWait); !w.account.Subscribed(w.to) && time.Now().Before(end); {
		select {
		case <-w.ctx.Done():
			return
		case <-time.After(subscribePoll):
		}
	}
}

// room waits until the client listens and n bytes more may be on their way.
func (w *chunks) room(n int) error {
	stall := time.NewTimer(backupStall)
	defer stall.Stop()
	for {
		listens := w.account.Interest(w.to, "")
		if listens && w.reserve(n) {
			return nil
		}
		select {
		case <-w.ctx.Done():
			return w.ctx.Err()
		case <-w.moved:
			stall.Reset(backupStall)
		case <-stall.C:
			if listens {
				return errNoFlow
			}
			return errNoInterest
		}
	}
}

func (w *chunks) reserve(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.unconfirmed > 0 && w.mu.unconfirmed+n > w.window {
		return false
	}
	w.mu.unconfirmed += n
	return true
}

func (w *chunks) close() {
	w.sub.Close()
	w.unwatch()
}

// status ends the transfer. Without it the client would take what it has for the whole.
func (w *chunks) status(err error) {
	text := "204"
	switch {
	case errors.Is(err, errNoInterest), errors.Is(err, errNoFlow):
		text = err.Error()
	case err != nil:
		text = "500 " + strings.Map(func(r rune) rune {
			if r == '\r' || r == '\n' {
				return ' '
			}
			return r
		}, err.Error())
	}
	w.account.Publish(nil, w.to, "", header.Status(text), nil)
}
