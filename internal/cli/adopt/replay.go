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
)

// errDuplicate is returned when the old side drops a message because it still remembers the id.
var errDuplicate = errors.New("the old side dropped it as a duplicate")

// gapSubject is the subject of filler messages, which consume the sequences that are deleted on the new side. They are
// purged afterwards.
const gapSubject = "cleat_adopt_gap"

// forReplay returns the configuration under which a fenced stream accepts replayed messages as plain publishes, which
// every nats-server version supports. It lifts the limits, because they would count fillers and messages that the new
// side has already removed.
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
	if c.get("discard_new_per_subject", &perSubject); perSubject {
		i.set("discard_new_per_subject", false)
		i.set("max_msgs_per_subject", -1)
	}
	return i
}

// replayWindow is the shortest duplicate window that nats-server accepts.
const replayWindow = 100 * time.Millisecond

// replay publishes to the old side the messages that only the new side has, and returns the number of sequences stored.
// nats-server expires message ids on a timer that can run late, so it may drop a message as a duplicate. Nothing is
// stored after a dropped message, so replay resumes from that message.
func (m *Move) replay(ctx context.Context) (n uint64, err error) {
	for moved := time.Now(); ; time.Sleep(replayWindow) {
		stored, err := m.replayOnce(ctx)
		if n += stored; stored > 0 {
			moved = time.Now()
		}
		if !errors.Is(err, errDuplicate) || time.Since(moved) > m.From.Timeout {
			return n, err
		}
	}
}

// replayOnce stops at the first message that the old side does not store.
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
	err = m.To.readRange(ctx, m.Name, at+1, last, func(msg *storage.Message) error {
		if err := p.fill(ctx, msg.Seq-1); err != nil {
			return err
		}
		return p.publish(ctx, msg.Subject, msg)
	})
	if err == nil {
		err = p.fill(ctx, last)
	}
	if err == nil {
		err = p.awaitAcks(ctx, 0)
	}
	return p.acked - at, err
}

// purgeGaps removes filler messages. They can reappear if the old server crashes after a rollback.
func (s *Side) purgeGaps(ctx context.Context, name string) error {
	var i info
	if err := s.request(ctx, "STREAM.INFO."+name, map[string]string{"subjects_filter": gapSubject}, &i); err != nil || len(i.State.Subjects) == 0 {
		return err
	}
	return s.request(ctx, "STREAM.PURGE."+name, map[string]string{"filter": gapSubject}, nil)
}

// replayer publishes messages so that they get their original sequences.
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
	// If an earlier message is rejected, the precondition keeps this one from taking its sequence.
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

// awaitIDExpiry waits until the old side has forgotten a message id. The new side may have stored the same id twice,
// further apart than its duplicate window.
func (p *replayer) awaitIDExpiry(ctx context.Context, id string) error {
	if id == "" {
		return nil
	}
	if p.ids[id] || len(p.ids) == idsMax {
		if err := p.awaitAcks(ctx, 0); err != nil {
			return err
		}
		select {
		case <-time.After(2 * replayWindow):
		case <-ctx.Done():
			return ctx.Err()
		}
		clear(p.ids)
	}
	p.ids[id] = true
	return nil
}

// idsMax bounds the message ids that a replayer remembers.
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
		if p.acked++; ack.Seq != p.acked {
			return fmt.Errorf("message %d of stream %s was stored as sequence %d", p.acked, p.name, ack.Seq)
		}
	}
	return nil
}
