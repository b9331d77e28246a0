package adopt

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// errDuplicate is returned when the old server drops a replayed message because its Nats-Msg-Id is still in the
// duplicate window.
var errDuplicate = errors.New("the old server dropped the replayed message as a duplicate")

// gapSubject is the subject of filler messages. A rollback publishes one for each sequence that was deleted in cleat,
// so that later messages keep their sequence numbers. The fillers are purged afterwards.
const gapSubject = "cleat_adopt_gap"

// forReplay returns the configuration that the old stream has during a rollback. Clients still cannot write, but
// cleat's messages can be replayed as plain publishes, which every nats-server version supports. The stream's limits
// are lifted, because they would count filler messages (see gapSubject) and messages that cleat has already removed.
func (c config) forReplay(last uint64) config {
	i := maps.Clone(c)
	if c.metadata()[metaReturning] == "" {
		i = i.with(metaReturning, strconv.FormatUint(last, 10))
	}
	prefix := fenceSubject(c.name()) + "."
	i.set("subjects", []string{fenceSubject(c.name()), prefix + ">"})
	i.set("subject_transform", map[string]string{"src": prefix + ">", "dest": ">"})
	i.set("max_msgs", -1)
	i.set("max_bytes", -1)
	i.set("max_msg_size", -1) // nats-server counts the writer header of an audited bucket.
	i.set("duplicate_window", replayWindow)
	var perSubject bool
	c.get("discard_new_per_subject", &perSubject)
	if perSubject {
		i.set("discard_new_per_subject", false)
		i.set("max_msgs_per_subject", -1)
	}
	return i
}

// replayWindow is the old stream's duplicate window during a rollback. It is the shortest that nats-server accepts.
const replayWindow = 100 * time.Millisecond

// replay copies the messages that the old server lacks from cleat to that server. It returns the number of sequences
// stored.
//
// nats-server may wrongly drop a message as a duplicate, because its timer for expiring message ids can run late.
// replay then retries from the dropped message. That is safe because no later message can have been stored: each is
// published on the condition that its predecessor is the stream's last message.
func (m *Move) replay(ctx context.Context) (n uint64, err error) {
	for moved := time.Now(); ; time.Sleep(replayWindow) {
		stored, err := m.replayOnce(ctx)
		n += stored
		if stored > 0 {
			moved = time.Now()
		}
		if !errors.Is(err, errDuplicate) || time.Since(moved) > m.From.Timeout {
			return n, err
		}
	}
}

// replayOnce is one attempt of replay. It stops at the first message that the old server does not store.
func (m *Move) replayOnce(ctx context.Context) (stored uint64, err error) {
	s, err := m.Status(ctx)
	if err != nil {
		return 0, err
	}
	at, last := s.Old.LastSeq, s.New.LastSeq
	if at >= last {
		return 0, nil
	}
	p, err := m.From.beginReplay(m.Name, at, s.Config.has("allow_msg_counter"))
	if err != nil {
		return 0, err
	}
	defer p.close()
	acks, cancel := m.From.Conn.Await(ctx, p.sub.Subject, fenceSubject(m.Name)+".>")
	defer cancel()
	err = m.To.readRange(ctx, m.Name, at+1, last, func(msg *storage.Message) error {
		if err := p.fill(acks, msg.Seq-1); err != nil {
			return err
		}
		return p.publish(acks, msg.Subject, msg)
	})
	if err == nil {
		err = p.fill(acks, last)
	}
	if err == nil {
		err = p.awaitAcks(acks, 0)
	}
	return p.acked - at, err
}

// purgeGaps removes the filler messages of a rollback (see gapSubject). They can reappear if the old server crashes
// after the rollback.
func (s *Side) purgeGaps(ctx context.Context, name string) error {
	var i info
	if err := s.request(ctx, "STREAM.INFO."+name, map[string]string{"subjects_filter": gapSubject}, &i); err != nil || len(i.State.Subjects) == 0 {
		return err
	}
	return s.request(ctx, "STREAM.PURGE."+name, map[string]string{"filter": gapSubject}, nil)
}

// replayer publishes messages to the old server so that each is stored under the sequence that it has in cleat.
type replayer struct {
	side   *Side
	name   string
	sub    *nats.Subscription
	last   uint64          // the last sequence published
	acked  uint64          // the last sequence acknowledged
	ids    map[string]bool // message ids that may be within the server's duplicate window
	counts bool            // a counter stream: the server computes the payload from the increment
}

func (s *Side) beginReplay(name string, last uint64, counts bool) (*replayer, error) {
	sub, err := s.Conn.SubscribeSync(s.Conn.NewInbox())
	return &replayer{side: s, name: name, sub: sub, last: last, acked: last, ids: make(map[string]bool), counts: counts}, err
}

func (p *replayer) close() { _ = p.sub.Unsubscribe() }

// fill publishes fillers up to sequence last.
func (p *replayer) fill(ctx context.Context, last uint64) error {
	for p.last < last {
		if err := p.publish(ctx, gapSubject, new(storage.Message)); err != nil {
			return err
		}
	}
	return nil
}

func (p *replayer) publish(ctx context.Context, subject string, m *storage.Message) error {
	out := nats.NewMsg(fenceSubject(p.name) + "." + subject)
	if len(m.Header) > 0 {
		header, err := nats.DecodeHeadersMsg(m.Header)
		if err != nil {
			return fmt.Errorf("header of message %d: %w", m.Seq, err)
		}
		maps.DeleteFunc(header, func(k string, _ []string) bool { return directiveHeader(k) })
		out.Header = header
	}
	if err := p.awaitIDExpiry(ctx, out.Header.Get(nats.MsgIdHdr)); err != nil {
		return err
	}
	out.Data, out.Reply = m.Data, p.sub.Subject
	// Messages are pipelined, each with the expected last sequence as a precondition. If one is rejected, the following
	// ones are rejected too instead of being stored under the wrong sequence.
	outstanding := uint64(inFlight)
	if p.counts { // Counters do not support preconditions.
		outstanding, out.Data = 0, nil
		if subject == gapSubject {
			out.Header.Set("Nats-Incr", "0")
		}
	} else {
		out.Header.Set(nats.ExpectedLastSeqHdr, strconv.FormatUint(p.last, 10))
	}
	if err := p.side.Conn.PublishMsg(out); err != nil {
		return err
	}
	p.last++
	return p.awaitAcks(ctx, outstanding)
}

// awaitIDExpiry delays a message whose Nats-Msg-Id was already replayed, until that id has left the old server's
// duplicate window. cleat may legitimately hold two messages with one id, and a fast replay would make the second look
// like a duplicate.
func (p *replayer) awaitIDExpiry(ctx context.Context, id string) error {
	if id == "" {
		return nil
	}
	if p.ids[id] || len(p.ids) == idsMax {
		if err := p.awaitAcks(ctx, 0); err != nil {
			return err
		}
		if !loop.Sleep(ctx, 2*replayWindow) {
			return ctx.Err()
		}
		clear(p.ids)
	}
	p.ids[id] = true
	return nil
}

// idsMax bounds the number of Nats-Msg-Id values that a replayer remembers in order to detect repeated ids.
const idsMax = 100_000

// awaitAcks waits until at most outstanding messages are unacknowledged.
func (p *replayer) awaitAcks(ctx context.Context, outstanding uint64) error {
	for p.last-p.acked > outstanding {
		wait, stop := context.WithTimeout(ctx, p.side.Timeout)
		m, err := p.sub.NextMsgWithContext(wait)
		stop()
		if err != nil {
			return fmt.Errorf("message %d of stream %s was not acknowledged: %w", p.acked+1, p.name, err)
		}
		var ack struct {
			Seq       uint64 `json:"seq"`
			Duplicate bool   `json:"duplicate"`
		}
		if err := decode(m.Data, &ack); err != nil {
			return fmt.Errorf("message %d of stream %s: %w", p.acked+1, p.name, err)
		}
		if ack.Duplicate {
			return fmt.Errorf("message %d of stream %s: %w", p.acked+1, p.name, errDuplicate)
		}
		p.acked++
		if ack.Seq != p.acked {
			return fmt.Errorf("the old server stored message %d of stream %s under the wrong sequence, %d", p.acked, p.name, ack.Seq)
		}
	}
	return nil
}
