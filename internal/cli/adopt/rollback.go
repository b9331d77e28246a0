package adopt

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"
)

// rollback makes the old side serve the stream again, after replaying the writes that the new side accepted.
func (m *Move) rollback(ctx context.Context) (*Result, error) {
	s, err := m.Status(ctx)
	if err != nil {
		return nil, err
	}
	switch s.Phase {
	case Switched:
	case Fenced:
		begun := time.Now()
		if err := m.From.unfence(ctx, m.Name); err != nil {
			return nil, err
		}
		return &Result{Name: m.Name, Messages: s.Old.Msgs, Last: s.Old.LastSeq, Paused: time.Since(begun)}, nil
	case New, Following, Returned:
		return nil, fmt.Errorf("nothing to roll back: the old server already serves stream %s", m.Name)
	default:
		return nil, fmt.Errorf("stream %s cannot be rolled back, because its migration phase is %q", m.Name, s.Phase)
	}
	if s.old == nil {
		return nil, m.errGone()
	}
	if s.IsMirror() {
		return m.rollbackMirror(ctx, s)
	}
	if err := s.rollbackObstacle(); err != nil {
		return nil, err
	}
	if s, err = m.fenceRestarted(ctx, s); err != nil {
		return nil, err
	}
	cfg := s.old.Config.forReplay(s.Old.LastSeq)
	if was, fenced, err := cfg.unfenced(); err == nil && fenced && s.new.Config.has("allow_msg_ttl") && !was.has("allow_msg_ttl") {
		// Per-key TTLs were enabled in cleat after the migration, so the old stream needs them too or it would reject
		// the messages copied back. The setting cannot be disabled again, so also enable it in the saved configuration
		// that is restored at the end of the rollback.
		was.set("allow_msg_ttl", true)
		cfg = cfg.with(metaFenced, string(was.encode()))
		cfg.set("allow_msg_ttl", true)
	}
	if err := m.From.request(ctx, "STREAM.UPDATE."+m.Name, cfg, nil); err != nil {
		return nil, fmt.Errorf("old side: %w", err)
	}
	from, err := strconv.ParseUint(cfg.metadata()[metaReturning], 10, 64)
	if err != nil {
		return nil, fmt.Errorf("invalid metadata %s in stream %s: %w", metaReturning, m.Name, err)
	}
	for behind := uint64(snapshotThreshold); behind >= 1000; { // Clients still write to the new side.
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
		return nil, fmt.Errorf("cannot stop writes to the stream in cleat: %w", err)
	}
	rest, err := m.syncOldSide(ctx, through)
	if err != nil {
		return nil, err
	}
	if err := m.From.unfence(ctx, m.Name); err != nil {
		return nil, err
	}
	if s, err = m.Status(ctx); err != nil {
		return nil, err
	}
	return &Result{Name: m.Name, Messages: s.Old.Msgs, Last: s.Old.LastSeq, Compared: compared + rest, Paused: time.Since(begun)}, nil
}

// syncOldSide makes the old stream equal to the one in cleat while both reject writes. It then compares the messages
// after sequence from.
func (m *Move) syncOldSide(ctx context.Context, from uint64) (compared uint64, err error) {
	for range quiesceAttempts {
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
			return 0, fmt.Errorf("the rollback is incomplete: the old server lacks %d messages of stream %s, starting at sequence %d", len(lost), m.Name, lost[0])
		}
		if compared, err = compare(ctx, m.Name, m.From, m.To, from+1, last, false); err != nil {
			return 0, err
		}
		if same, err := m.sameState(ctx); err != nil || same {
			return compared, err
		}
	}
	return 0, m.errStillChanging()
}

// fenceRestarted blocks writes to the old stream before a rollback, unless they are blocked already. It is needed after
// a migration with --from-dir, which reads a copy of the store directory and leaves the original stream writable. It
// fails if the original has accepted writes since the migration.
func (m *Move) fenceRestarted(ctx context.Context, s *Status) (*Status, error) {
	if _, fenced, err := s.old.Config.unfenced(); fenced || err != nil {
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
		return nil, errors.Join(m.From.unfence(ctx, m.Name), fmt.Errorf("stream %s diverged: it was migrated at sequence %s, but the old server has since accepted writes up to sequence %d", m.Name, at, last))
	}
	return m.Status(ctx)
}

// rollbackMirror rolls back a mirror stream. No replay is needed, because the mirror on the old server has kept
// following its origin. It purges the filler messages that the old mirror copied from the origin (see gapSubject), and
// marks the mirror in cleat as rolled back.
func (m *Move) rollbackMirror(ctx context.Context, s *Status) (*Result, error) {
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
		time.Sleep(pollInterval)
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
