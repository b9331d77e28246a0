package adopt

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// Result is what came of a switch, or of a return.
type Result struct {
	Name      string
	Messages  uint64        // in the stream
	Last      uint64        // its last sequence
	Compared  uint64        // messages found equal on both sides
	Consumers int           // that go on from where they were
	Paused    time.Duration // from the fence until the new side took over
}

// Prepare makes the copy nearly whole and compares it, while clients go on writing to the old side. It returns how far all
// was equal, for Take.
func (m *Move) Prepare(ctx context.Context) (*Prepared, error) {
	p := new(Prepared)
	s, err := m.Status(ctx)
	if err != nil || s.IsMirror() || s.Phase != New && s.Phase != Following && s.Phase != Fenced {
		return p, err
	}
	if p.Last, err = m.CatchUp(ctx, s); err != nil {
		return nil, err
	}
	p.Compared, err = compare(ctx, m.Name, m.From, m.To, s.old.State.FirstSeq, p.Last, true)
	return p, err
}

// restTries is how often both sides are looked at until nothing changes behind a fence: acknowledgements still take messages out of
// a work queue.
const restTries = 50

func (m *Move) restless() error {
	return fmt.Errorf("stream %s does not come to rest behind its fence: somebody removes messages from it; stop that, and run this again", m.Name)
}

// copiesMax is how often a copy is restarted.
const copiesMax = 3

// take takes the stream over: the old side takes no messages from now on, and the new side does once it has shown that it
// has the same. Compared and through are what Prepare gave.
func (m *Move) take(ctx context.Context, compared, through uint64) (*Result, error) {
	begun := time.Now()
	if err := m.From.fence(ctx, m.Name); err != nil {
		return nil, fmt.Errorf("the old side still takes messages: %w", err)
	}
	r := &Result{Name: m.Name, Compared: compared}
	for tries := 0; ; tries++ {
		last, err := m.From.barrier(ctx, m.Name)
		if err != nil {
			return nil, err
		}
		s, err := m.Status(ctx)
		if err != nil {
			return nil, err
		}
		if s.Phase != Fenced {
			return nil, fmt.Errorf("stream %s is %s all of a sudden: does another command move it?", m.Name, s.Phase)
		}
		if _, err := m.CatchUp(ctx, s); err != nil {
			return nil, err
		}
		if err := m.From.purgeGaps(ctx, m.Name); err != nil {
			return nil, err
		}
		lost, removed, err := prune(ctx, m.Name, m.From, m.To)
		if err != nil {
			return nil, err
		}
		if len(lost) > 0 && tries == copiesMax {
			return nil, fmt.Errorf("the copy of stream %s misses %d messages that the original has, the first is %d", m.Name, len(lost), lost[0])
		}
		if len(lost) > 0 { // A server that was killed may have again what had been removed.
			if err := m.To.request(ctx, "STREAM.DELETE."+m.Name, nil, nil); err != nil {
				return nil, fmt.Errorf("restart the copy: %w", err)
			}
			r.Compared, through = 0, 0
			continue
		}
		more, err := compare(ctx, m.Name, m.From, m.To, max(through+1, s.old.State.FirstSeq), s.old.State.LastSeq, true)
		if err != nil {
			return nil, err
		}
		r.Compared, through = r.Compared+more, max(through, s.old.State.LastSeq)
		same, err := m.sameState(ctx)
		if err != nil {
			return nil, err
		}
		if same && removed == 0 && through >= last {
			return r, m.takeOver(ctx, r, begun)
		}
		if tries == restTries {
			return nil, m.restless()
		}
	}
}

// sameState reports whether both sides have as many messages, between the same sequences.
func (m *Move) sameState(ctx context.Context) (bool, error) {
	s, err := m.Status(ctx)
	if err != nil || s.Old == nil || s.New == nil {
		return false, err
	}
	return s.Old.Msgs == s.New.Msgs && s.Old.LastSeq == s.New.LastSeq && (s.Old.Msgs == 0 || s.Old.FirstSeq == s.New.FirstSeq), nil
}

// takeOver gives the copy its consumers and its configuration.
func (m *Move) takeOver(ctx context.Context, r *Result, begun time.Time) error {
	s, err := m.Status(ctx)
	if err != nil {
		return err
	}
	consumers, err := m.From.consumers(ctx, m.Name)
	if err != nil {
		return err
	}
	last := api.RestorePart{After: s.new.State.LastSeq, Last: true}
	if err := m.send(ctx, s, last, consumers, func(func(*storage.Message) error) error { return nil }); err != nil {
		return err
	}
	r.Messages, r.Last, r.Consumers, r.Paused = s.Old.Msgs, s.Old.LastSeq, len(consumers), time.Since(begun)
	return nil
}

// fence has a stream take no messages any more.
func (s *Side) fence(ctx context.Context, name string) error {
	i, err := s.info(ctx, name, false)
	if err != nil {
		return err
	}
	if i == nil {
		return fmt.Errorf("there is no stream %s", name)
	}
	_, fenced, err := i.Config.before()
	if err == nil && !fenced {
		err = s.request(ctx, "STREAM.UPDATE."+name, i.Config.fenced(), nil)
	}
	if err != nil {
		return err
	}
	return s.pause(ctx, name, true)
}

// open takes the fence away again. It goes last, as it came first: wherever this is cut short, consumers are held up only behind a
// fence, which tells that there is something to be undone.
func (s *Side) open(ctx context.Context, name string) error {
	i, err := s.info(ctx, name, false)
	if err != nil || i == nil {
		return err
	}
	was, fenced, err := i.Config.before()
	if err != nil || !fenced {
		return err
	}
	if err := s.pause(ctx, name, false); err != nil {
		return err
	}
	return s.request(ctx, "STREAM.UPDATE."+name, was, nil)
}

var wrongLast = regexp.MustCompile(`wrong last sequence: (\d+)`)

// barrier returns a sequence below which everything lies that the stream has acknowledged, or will. Messages are taken in the order in
// which they come, so one that is refused for its precondition tells when all before it were judged; it is not stored itself.
func (s *Side) barrier(ctx context.Context, name string) (last uint64, err error) {
	ask := nats.NewMsg(fenceSubject(name))
	ask.Header.Set(nats.ExpectedLastSeqHdr, strconv.FormatInt(1<<53, 10))
	for range 2 { // The second one comes behind what was between two queues when the fence came.
		wait, stop := context.WithTimeout(ctx, s.Timeout)
		m, err := s.Conn.RequestMsgWithContext(wait, ask)
		stop()
		if err != nil {
			return 0, fmt.Errorf("ask stream %s for its last sequence: %w", name, err)
		}
		err = decode(m.Data, nil)
		var no *refusal
		if !errors.As(err, &no) {
			return 0, fmt.Errorf("stream %s took a message that it had to refuse: %v %s", name, err, m.Data)
		}
		if found := wrongLast.FindStringSubmatch(no.Description); found != nil {
			if last, err = strconv.ParseUint(found[1], 10, 64); err != nil {
				return 0, err
			}
		} else if i, err := s.info(ctx, name, false); err != nil { // Full, which is judged first.
			return 0, err
		} else if i != nil {
			last = i.State.LastSeq
		}
		select {
		case <-time.After(settle):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	return last, nil
}

// Finish has the new side forget where the stream came from. The old stream stays as it is.
func (m *Move) Finish(ctx context.Context) error {
	i, err := m.To.info(ctx, m.Name, false)
	if err != nil || i == nil {
		return err
	}
	cfg := i.Config.with(metaAdopted, "").with(metaSwitched, "")
	return m.To.request(ctx, "STREAM.UPDATE."+m.Name, cfg, nil)
}

// remake creates a mirror on the new side, where it copies from its origin as it did on the old one. What the origin has
// removed since is not copied.
func (m *Move) remake(ctx context.Context) (*Result, error) {
	s, err := m.Status(ctx)
	if err != nil || s.Phase != New {
		return nil, err
	}
	cfg := s.Config.forTarget(m.Replicas).with(metaAdopted, m.Origin)
	if err := m.To.request(ctx, "STREAM.CREATE."+m.Name, cfg, nil); err != nil {
		return nil, fmt.Errorf("new side: %w", err)
	}
	return &Result{Name: m.Name, Last: s.Old.LastSeq}, nil
}
