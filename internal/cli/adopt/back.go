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

// errDuplicate is for a message that the old side dropped because it remembers its id.
var errDuplicate = errors.New("the old side takes it for a duplicate")

// gapSubject is that of messages that stand in for sequences that are missing on the new side. They do not stay.
const gapSubject = "cleat_adopt_gap"

// inlet is the configuration under which a fenced stream takes what was written to the new side, by plain publishes: every
// version of nats-server can do that. Bounds on the whole stream would count what only fills gaps, and those that refuse messages
// what is gone on the new side.
func (c config) inlet(last uint64) config {
	i := maps.Clone(c)
	if c.metadata()[metaReturning] == "" {
		i = i.with(metaReturning, strconv.FormatUint(last, 10))
	}
	prefix := fenceSubject(c.name()) + "."
	i.set("subjects", []string{fenceSubject(c.name()), prefix + ">"})
	i.set("subject_transform", map[string]string{"src": prefix + ">", "dest": ">"})
	i.set("max_msgs", -1)
	i.set("max_bytes", -1)
	i.set("duplicate_window", inletWindow)
	var perSubject bool
	if c.get("discard_new_per_subject", &perSubject); perSubject {
		i.set("discard_new_per_subject", false)
		i.set("max_msgs_per_subject", -1)
	}
	return i
}

// inletWindow is the shortest time for which a server refuses a message's id.
const inletWindow = 100 * time.Millisecond

// Return has the old side take over again, with what was written to the new one since the switch.
func (m *Move) Return(ctx context.Context) (*Result, error) {
	s, err := m.Status(ctx)
	if err != nil {
		return nil, err
	}
	switch s.Phase {
	case Switched:
	case Fenced:
		begun := time.Now()
		if err := m.From.open(ctx, m.Name); err != nil {
			return nil, err
		}
		return &Result{Name: m.Name, Messages: s.Old.Msgs, Last: s.Old.LastSeq, Paused: time.Since(begun)}, nil
	case New, Following, Returned:
		return nil, fmt.Errorf("the old side serves stream %s", m.Name)
	default:
		return nil, fmt.Errorf("stream %s cannot go back: %s", m.Name, s.Phase)
	}
	if s.old == nil {
		return nil, m.gone()
	}
	if s.IsMirror() {
		return m.leaveMirror(ctx, s)
	}
	if err := s.oneWay(); err != nil {
		return nil, err
	}
	if s, err = m.fenceCopied(ctx, s); err != nil {
		return nil, err
	}
	inlet := s.old.Config.inlet(s.Old.LastSeq)
	if err := m.From.request(ctx, "STREAM.UPDATE."+m.Name, inlet, nil); err != nil {
		return nil, fmt.Errorf("old side: %w", err)
	}
	from, err := strconv.ParseUint(inlet.metadata()[metaReturning], 10, 64)
	if err != nil {
		return nil, fmt.Errorf("the metadata %s of stream %s makes no sense: %w", metaReturning, m.Name, err)
	}
	for behind := uint64(farBehind); behind >= 1000; { // Clients still write to the new side.
		if behind, err = m.replay(ctx); err != nil {
			return nil, err
		}
	}
	if s, err = m.Status(ctx); err != nil {
		return nil, err
	}
	through := s.Old.LastSeq
	compared, err := compare(ctx, m.Name, m.From, m.To, from+1, through, false)
	if err != nil {
		return nil, err
	}
	begun := time.Now()
	if err := m.To.fence(ctx, m.Name); err != nil {
		return nil, fmt.Errorf("the new side still takes messages: %w", err)
	}
	rest, err := m.giveBack(ctx, through)
	if err != nil {
		return nil, err
	}
	if err := m.From.open(ctx, m.Name); err != nil {
		return nil, err
	}
	if s, err = m.Status(ctx); err != nil {
		return nil, err
	}
	return &Result{Name: m.Name, Messages: s.Old.Msgs, Last: s.Old.LastSeq, Compared: compared + rest, Paused: time.Since(begun)}, nil
}

// giveBack makes the old side equal to the new one, both behind their fences, and compares what came behind a sequence.
func (m *Move) giveBack(ctx context.Context, from uint64) (compared uint64, err error) {
	for range restTries {
		last, err := m.To.barrier(ctx, m.Name)
		if err != nil {
			return 0, err
		}
		if _, err := m.replay(ctx); err != nil {
			return 0, err
		}
		if err := m.From.purgeGaps(ctx, m.Name); err != nil {
			return 0, err
		}
		lost, _, err := prune(ctx, m.Name, m.To, m.From)
		if err != nil {
			return 0, err
		}
		if len(lost) > 0 {
			return 0, fmt.Errorf("the old side misses %d messages of stream %s, the first is %d", len(lost), m.Name, lost[0])
		}
		if compared, err = compare(ctx, m.Name, m.From, m.To, from+1, last, false); err != nil {
			return 0, err
		}
		if same, err := m.sameState(ctx); err != nil || same {
			return compared, err
		}
	}
	return 0, m.restless()
}

// fenceCopied has an old stream take no messages that was never behind a fence: that of a server that was started again on a
// directory that had been taken over from.
func (m *Move) fenceCopied(ctx context.Context, s *Status) (*Status, error) {
	if _, fenced, err := s.old.Config.before(); fenced || err != nil {
		return s, err
	}
	if err := m.From.fence(ctx, m.Name); err != nil {
		return nil, fmt.Errorf("old side: %w", err)
	}
	last, err := m.From.barrier(ctx, m.Name)
	if err != nil {
		return nil, fmt.Errorf("old side: %w", err)
	}
	if at := s.new.Config.metadata()[metaSwitched]; at != strconv.FormatUint(last, 10) {
		return nil, errors.Join(m.From.open(ctx, m.Name), fmt.Errorf("stream %s was taken over at sequence %s, and the old side has gone on to %d by itself", m.Name, at, last))
	}
	return m.Status(ctx)
}

// leaveMirror marks the mirror on the new side as one that has gone back. That on the old side has followed its origin all the time,
// and has what filled gaps there.
func (m *Move) leaveMirror(ctx context.Context, s *Status) (*Result, error) {
	for begun := time.Now(); time.Since(begun) < m.From.Timeout; {
		var i struct {
			Mirror struct {
				Lag uint64 `json:"lag"`
			} `json:"mirror"`
		}
		if err := m.From.request(ctx, "STREAM.INFO."+m.Name, nil, &i); err != nil {
			return nil, err
		}
		if i.Mirror.Lag == 0 {
			break
		}
		time.Sleep(settle)
	}
	if err := m.From.purgeGaps(ctx, m.Name); err != nil {
		return nil, err
	}
	left := s.new.Config.with(metaFenced, string(s.new.Config.encode()))
	if err := m.To.request(ctx, "STREAM.UPDATE."+m.Name, left, nil); err != nil {
		return nil, fmt.Errorf("new side: %w", err)
	}
	return &Result{Name: m.Name, Messages: s.Old.Msgs, Last: s.Old.LastSeq}, nil
}

// replay publishes to the old side what the new one has beyond it, and returns how many sequences that were.
//
// nats-server forgets ids by a timer, which may be late. Nothing is stored behind a message that it drops, so the replay resumes there.
func (m *Move) replay(ctx context.Context) (n uint64, err error) {
	for moved := time.Now(); ; time.Sleep(inletWindow) {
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
		err = p.settled(ctx, 0)
	}
	return p.settles - at, err
}

// purgeGaps removes what stood in for missing sequences. A server that was killed behind a return may have some of it again.
func (s *Side) purgeGaps(ctx context.Context, name string) error {
	var i info
	if err := s.request(ctx, "STREAM.INFO."+name, map[string]string{"subjects_filter": gapSubject}, &i); err != nil || len(i.State.Subjects) == 0 {
		return err
	}
	return s.request(ctx, "STREAM.PURGE."+name, map[string]string{"filter": gapSubject}, nil)
}

// replaying publishes messages that have to get the sequences that they had.
type replaying struct {
	side    *Side
	name    string
	sub     *nats.Subscription
	last    uint64          // published
	settles uint64          // acknowledged
	ids     map[string]bool // of messages, published within the server's window of duplicates
	counts  bool            // the server makes the payload, of what is to be added
}

func (s *Side) beginReplay(name string, last uint64, counts bool) (*replaying, error) {
	sub, err := s.Conn.SubscribeSync(nats.NewInbox())
	return &replaying{side: s, name: name, sub: sub, last: last, settles: last, ids: make(map[string]bool), counts: counts}, err
}

func (p *replaying) close() { _ = p.sub.Unsubscribe() }

// fill takes the sequences up to last that nothing is at.
func (p *replaying) fill(ctx context.Context, last uint64) error {
	for p.last < last {
		if err := p.publish(ctx, gapSubject, new(storage.Message)); err != nil {
			return err
		}
	}
	return nil
}

func (p *replaying) publish(ctx context.Context, subject string, m *storage.Message) error {
	out := nats.NewMsg(fenceSubject(p.name) + "." + subject)
	if len(m.Header) > 0 {
		header, err := nats.DecodeHeadersMsg(m.Header)
		if err != nil {
			return fmt.Errorf("header of message %d: %w", m.Seq, err)
		}
		maps.DeleteFunc(header, func(k string, _ []string) bool { return settledHeader(k) })
		out.Header = header
	}
	if err := p.tellApart(ctx, out.Header.Get(nats.MsgIdHdr)); err != nil {
		return err
	}
	out.Data, out.Reply = m.Data, p.sub.Subject
	// Should one before it be refused, this one must not get its place.
	outstanding := uint64(inFlight)
	if p.counts { // Counters take no preconditions.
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
	return p.settled(ctx, outstanding)
}

// tellApart waits until the server takes a message of that id. It may have come on the new side more than once, with more time
// between than there is here.
func (p *replaying) tellApart(ctx context.Context, id string) error {
	if id == "" {
		return nil
	}
	if p.ids[id] || len(p.ids) == idsMax {
		if err := p.settled(ctx, 0); err != nil {
			return err
		}
		select {
		case <-time.After(2 * inletWindow):
		case <-ctx.Done():
			return ctx.Err()
		}
		clear(p.ids)
	}
	p.ids[id] = true
	return nil
}

// idsMax bounds what is remembered of messages on their way.
const idsMax = 100_000

// settled waits until no more than that many are without an answer.
func (p *replaying) settled(ctx context.Context, outstanding uint64) error {
	for p.last-p.settles > outstanding {
		wait, stop := context.WithTimeout(ctx, p.side.Timeout)
		m, err := p.sub.NextMsgWithContext(wait)
		stop()
		if err != nil {
			return fmt.Errorf("message %d of stream %s was not acknowledged: %w", p.settles+1, p.name, err)
		}
		var ack struct {
			Seq       uint64 `json:"seq"`
			Duplicate bool   `json:"duplicate"`
		}
		if err := decode(m.Data, &ack); err != nil {
			return fmt.Errorf("message %d of stream %s: %w", p.settles+1, p.name, err)
		}
		if ack.Duplicate {
			return fmt.Errorf("message %d of stream %s: %w", p.settles+1, p.name, errDuplicate)
		}
		if p.settles++; ack.Seq != p.settles {
			return fmt.Errorf("message %d of stream %s became %d", p.settles, p.name, ack.Seq)
		}
	}
	return nil
}
