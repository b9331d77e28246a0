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

// snapshotThreshold is the number of sequences above which a range is read from a stream backup, because that is faster
// than requesting each message.
const snapshotThreshold = 20_000

// Follow copies the old stream's new messages to cleat once, if there are any and the stream can be migrated. It
// returns the resulting status.
func (m *Move) Follow(ctx context.Context) (s *Status, copied bool, err error) {
	if s, err = m.Status(ctx); err != nil || s.Obstacle() != nil || !s.needsCopy() {
		return s, false, err
	}
	if _, err := m.catchUp(ctx, s); err != nil {
		return nil, false, err
	}
	s, err = m.Status(ctx)
	return s, err == nil && s.New != nil, err
}

// catchUp copies the messages that the new side (cleat) lacks, and returns the copy's last sequence. It does not
// propagate deletions; prune does.
func (m *Move) catchUp(ctx context.Context, s *Status) (last uint64, err error) {
	var after uint64
	if s.new != nil {
		after = s.new.State.LastSeq
	}
	if s.old == nil {
		return 0, m.errGone()
	}
	state := s.old.State
	if s.new != nil && after == state.LastSeq {
		return after, nil
	}
	if after > state.LastSeq {
		return 0, fmt.Errorf("the copy of stream %s is at sequence %d but the original is at %d, so the original was recreated or lost unsynced writes; "+
			"to start over, delete the copy: %s", m.Name, after, state.LastSeq, m.deleteCopyCommand())
	}
	read := func(use func(*storage.Message) error) error {
		if s.new == nil || state.LastSeq-after > snapshotThreshold {
			return m.From.snapshot(ctx, m.Name, visitor{message: use})
		}
		return m.From.messages(ctx, m.Name, after+1, state.LastSeq, use)
	}
	return state.LastSeq, m.send(ctx, s, api.RestorePart{After: after}, nil, read)
}

// send uploads messages to cleat. The read callback supplies them. The upload stops at the old stream's last sequence
// as recorded in s, and omits any message that is larger than the copy's size limit.
func (m *Move) send(ctx context.Context, s *Status, p api.RestorePart, consumers []*backup.Consumer, read func(func(*storage.Message) error) error) error {
	cfg, state := m.targetConfig(ctx, s), s.old.State
	size := s.copyBytesMax()
	if p.Last {
		size = s.New.Bytes
		cfg = cfg.with(metaAdopted, m.Origin).with(metaSwitched, strconv.FormatUint(state.LastSeq, 10))
	}
	if cfg.evictsAt(size) {
		cfg.set("max_bytes", size)
	}
	state.Deleted, state.Lost, state.Subjects = nil, nil, nil
	var copying error
	err := m.To.upload(ctx, cfg, &state, p, func(w *backup.Writer) error {
		for _, c := range consumers {
			if err := w.Consumer(c, state.LastTime.UnixNano()); err != nil {
				return err
			}
		}
		n := 0
		err := read(func(msg *storage.Message) error {
			switch {
			case msg.Seq <= p.After:
				return nil
			case msg.Seq > state.LastSeq:
				return errStopReading // It was written after the status query; the next round copies it.
			case s.new != nil && s.new.Config.exceededBy(msg.Size()):
				return nil // The copy keeps its first size limit. The switch finds the message missing, and restarts the copy.
			}
			n++
			if n%10_000 == 0 && m.Progress != nil {
				m.Progress(msg.Seq, state.LastSeq)
			}
			if err := w.Message(msg); err != nil {
				return fmt.Errorf("new side: %w", terse(err))
			}
			return nil
		})
		if err != nil && !errors.Is(err, errStopReading) {
			copying = fmt.Errorf("copy stream %s: %w", m.Name, err)
		}
		return copying
	})
	if err != nil && copying == nil {
		return fmt.Errorf("new side: %w", err)
	}
	return err
}

// prune removes from a copy the messages that were deleted or purged in the original. It returns the sequences that the
// original has but the copy lacks.
func prune(ctx context.Context, name string, original, copied *Side) (lost []uint64, removed int, err error) {
	was, err := original.info(ctx, name, true)
	if err == nil && was == nil {
		err = fmt.Errorf("stream %s no longer exists", name)
	}
	if err != nil {
		return nil, 0, err
	}
	is, err := copied.info(ctx, name, true)
	if err == nil && is == nil {
		err = fmt.Errorf("the copy of stream %s no longer exists", name)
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
		return nil, 0, fmt.Errorf("cannot remove deleted messages from the copy of stream %s: %w", name, err)
	}
	lost = missingIn(is.State.Deleted, was.State.Deleted, was.State.FirstSeq, was.State.LastSeq)
	if was.State.Msgs > 0 && is.State.FirstSeq > was.State.FirstSeq {
		lost = append(lost, was.State.FirstSeq)
	}
	return lost, removed + len(gone), nil
}

// remove deletes the messages with the sequences in gone. If the stream denies deletes, as buckets do, remove purges
// each message's subject up to that sequence, which also removes the subject's earlier messages.
func (s *Side) remove(ctx context.Context, cfg config, gone []uint64) error {
	name, denied := cfg.name(), false
	cfg.get("deny_delete", &denied)
	if !denied {
		request := func(i int) (string, any) {
			return "STREAM.MSG.DELETE." + name, map[string]any{"seq": gone[i], "no_erase": true}
		}
		return s.requestEach(ctx, len(gone), request, func(_ int, b []byte) error { return ignoreNotFound(decode(b, nil)) })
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

func ignoreNotFound(err error) error {
	if hasCode(err, codeMessageNotFound) || hasCode(err, codeNoSequence) {
		return nil
	}
	// Match the description as well as the code. nats-server uses one code both for a message that does not exist,
	// which is harmless here, and for real failures.
	if e, ok := errors.AsType[*apiError](err); ok && e.ErrorCode == codeDeleteFailed && (e.Description == "no message found" || e.Description == "stream store EOF") {
		return nil
	}
	return err
}

// missingIn returns the sequences from first to last that are in a but not in b. Both must be sorted.
func missingIn(a, b []uint64, first, last uint64) (only []uint64) {
	for _, seq := range a {
		if seq == 0 || seq < first || seq > last { // nats-server may list sequence 0 for an empty stream.
			continue
		}
		if _, found := slices.BinarySearch(b, seq); !found {
			only = append(only, seq)
		}
	}
	return only
}
