package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// Phase is where a stream is in its move, see the package's comment.
type Phase string

// The phases.
const (
	New       Phase = "new"
	Following Phase = "following"
	Fenced    Phase = "fenced"
	Switched  Phase = "switched"
	Returned  Phase = "returned"
	Finished  Phase = "finished"
	InTheWay  Phase = "in the way" // the new side has another stream of that name
	Only      Phase = "here only"  // the old side has none of that name any more
)

// Move is the move of one stream from one side to the other.
type Move struct {
	From, To *Side
	Name     string
	Replicas int    // on the new side; 0: as many as it had
	Origin   string // what the new stream says of where it came from
	// Progress hears now and then how far the copy is; nil if nobody wants to know.
	Progress func(at, of uint64)
}

// Status is what both sides say of a stream.
type Status struct {
	Name     string
	Phase    Phase
	Old, New *api.StreamState // nil: there is none
	Config   config           // the old side's, as it was before a fence
	old, new *info
}

// Status looks at both sides.
func (m *Move) Status(ctx context.Context) (*Status, error) {
	s := &Status{Name: m.Name}
	var err error
	if s.old, err = m.From.info(ctx, m.Name, false); err != nil {
		return nil, fmt.Errorf("old side: %w", err)
	}
	if s.new, err = m.To.info(ctx, m.Name, false); err != nil {
		return nil, fmt.Errorf("new side: %w", err)
	}
	fenced := false
	if s.old != nil {
		s.Old, s.Config = &s.old.State, s.old.Config
		was, ok, err := s.old.Config.before()
		if err != nil {
			return nil, err
		}
		if fenced = ok; ok {
			s.Config = was
		}
	}
	if s.new == nil {
		s.Phase = New
		if fenced {
			s.Phase = Fenced
		}
		return s, nil
	}
	s.New = &s.new.State
	metadata := s.new.Config.metadata()
	switch {
	case metadata[api.MetadataRestoring] != "" && fenced:
		s.Phase = Fenced
	case metadata[api.MetadataRestoring] != "":
		s.Phase = Following
	case metadata[metaAdopted] != "" && metadata[metaFenced] != "" && !fenced:
		s.Phase = Returned
	case metadata[metaAdopted] != "":
		s.Phase = Switched
	case s.old == nil:
		s.Phase = Only
	case fenced:
		s.Phase = Finished
	default:
		s.Phase = InTheWay
	}
	return s, nil
}

// gone says that the old side has lost the stream in the middle of its move.
func (m *Move) gone() error {
	return fmt.Errorf("the old side has no stream %s any more: if it was killed, look for \"checksums do not match\" in its log, and for that in the guide", m.Name)
}

// farBehind is from how many sequences on a backup is faster than asking for single messages.
const farBehind = 20_000

// CatchUp copies what the new side does not have yet, and returns the last sequence that it has then. What was removed from
// the old side meanwhile is still there on the new one.
func (m *Move) CatchUp(ctx context.Context, s *Status) (last uint64, err error) {
	var after uint64
	if s.new != nil {
		after = s.new.State.LastSeq
	}
	if s.old == nil {
		return 0, m.gone()
	}
	state := s.old.State
	if s.new != nil && after == state.LastSeq {
		return after, nil
	}
	if after > state.LastSeq {
		return 0, fmt.Errorf("the copy of stream %s is at sequence %d, and the original only at %d: it was recreated, or lost what it had not synced; "+
			"delete the copy to begin again", m.Name, after, state.LastSeq)
	}
	read := func(use func(*storage.Message) error) error {
		if s.new == nil || state.LastSeq-after > farBehind {
			return m.From.snapshot(ctx, m.Name, visitor{message: use})
		}
		return m.From.messages(ctx, m.Name, after+1, state.LastSeq, use)
	}
	return state.LastSeq, m.send(ctx, s, api.RestorePart{After: after}, nil, read)
}

// send gives the new side a part of the stream, up to the last sequence of the old side's state.
func (m *Move) send(ctx context.Context, s *Status, p api.RestorePart, consumers []*backup.Consumer, read func(func(*storage.Message) error) error) error {
	cfg, state := s.Config.forTarget(m.Replicas), s.old.State
	if p.Last {
		cfg = cfg.with(metaAdopted, m.Origin).with(metaSwitched, strconv.FormatUint(state.LastSeq, 10))
	}
	state.Deleted, state.Lost, state.Subjects = nil, nil, nil
	to, err := m.To.beginPart(ctx, cfg, &state, p)
	if err != nil {
		return fmt.Errorf("new side: %w", err)
	}
	w, err := backup.NewWriter(to, &state, state.LastTime.UnixNano())
	if err != nil {
		return fmt.Errorf("new side: %w", err)
	}
	for _, c := range consumers {
		if err := w.Consumer(c, state.LastTime.UnixNano()); err != nil {
			return err
		}
	}
	n := 0
	err = read(func(msg *storage.Message) error {
		switch {
		case msg.Seq <= p.After:
			return nil
		case msg.Seq > state.LastSeq:
			return errEnough // It came after the state was looked at; the next part has it.
		}
		if n++; n%10_000 == 0 && m.Progress != nil {
			m.Progress(msg.Seq, state.LastSeq)
		}
		if err := w.Message(msg); err != nil {
			return fmt.Errorf("new side: %w", err)
		}
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return fmt.Errorf("copy stream %s: %w", m.Name, err)
	}
	if err := errors.Join(w.Close(), to.Close()); err != nil {
		return fmt.Errorf("new side: %w", err)
	}
	return nil
}

// Prune removes from a copy what is missing in the original: neither deletes nor purges are to be seen among the messages.
// What the copy misses although the original has it is returned.
func prune(ctx context.Context, name string, original, copied *Side) (lost []uint64, removed int, err error) {
	was, err := original.info(ctx, name, true)
	if err == nil && was == nil {
		err = fmt.Errorf("stream %s is gone", name)
	}
	if err != nil {
		return nil, 0, err
	}
	is, err := copied.info(ctx, name, true)
	if err == nil && is == nil {
		err = fmt.Errorf("the copy of stream %s is gone", name)
	}
	if err != nil {
		return nil, 0, err
	}
	first := was.State.FirstSeq
	if was.State.Msgs == 0 {
		first = was.State.LastSeq + 1
	}
	if is.State.Msgs > 0 && first > is.State.FirstSeq {
		if err := copied.request(ctx, "STREAM.PURGE."+name, map[string]uint64{"seq": first}, nil); err != nil {
			return nil, 0, err
		}
		removed++
	}
	slices.Sort(was.State.Deleted)
	slices.Sort(is.State.Deleted)
	gone := missingIn(was.State.Deleted, is.State.Deleted, max(first, is.State.FirstSeq), is.State.LastSeq)
	if err := copied.remove(ctx, is.Config, gone); err != nil {
		return nil, 0, fmt.Errorf("remove what is gone from the original of stream %s: %w", name, err)
	}
	lost = missingIn(is.State.Deleted, was.State.Deleted, was.State.FirstSeq, was.State.LastSeq)
	if was.State.Msgs > 0 && is.State.FirstSeq > was.State.FirstSeq {
		lost = append(lost, was.State.FirstSeq)
	}
	return lost, removed + len(gone), nil
}

// remove takes messages out of a stream. One that denies deletes, as buckets do, loses messages by purges of their subjects alone,
// so whatever of the subject was before them is gone as well.
func (s *Side) remove(ctx context.Context, cfg config, gone []uint64) error {
	name, denied := cfg.name(), false
	if cfg.get("deny_delete", &denied); !denied {
		request := func(i int) (string, any) {
			return "STREAM.MSG.DELETE." + name, map[string]any{"seq": gone[i], "no_erase": true}
		}
		return s.all(ctx, len(gone), request, func(_ int, b []byte) error { return unlessGone(decode(b, nil)) })
	}
	for _, seq := range gone {
		err := s.messages(ctx, name, seq, seq, func(m *storage.Message) error {
			return s.request(ctx, "STREAM.PURGE."+name, map[string]any{"filter": m.Subject, "seq": seq + 1}, nil)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func unlessGone(err error) error {
	if refusedWith(err, codeMessageNotFound) || refusedWith(err, codeNoSequence) {
		return nil
	}
	return err
}

// missingIn lists what of a is not in b, from first to last; both are sorted.
func missingIn(a, b []uint64, first, last uint64) (only []uint64) {
	for _, seq := range a {
		if seq == 0 || seq < first || seq > last { // A nats-server may list 0 where nothing ever was.
			continue
		}
		if _, found := slices.BinarySearch(b, seq); !found {
			only = append(only, seq)
		}
	}
	return only
}
