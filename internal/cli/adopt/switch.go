package adopt

import (
	"context"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// Result is the outcome of switching or rolling back one stream.
type Result struct {
	Name      string
	Messages  uint64        // in the stream
	Last      uint64        // its last sequence
	Compared  uint64        // messages found equal on both sides
	Consumers int           // durable consumers that were migrated
	Paused    time.Duration // how long neither side accepted writes
	Warning   string        // set if the stream exceeds its size limit in cleat
}

// prepare updates and compares the copy while clients still write to the old side, which shortens the downtime of the
// switch.
func (m *Move) prepare(ctx context.Context) (*prepared, error) {
	p := new(prepared)
	s, err := m.Status(ctx)
	if err != nil || !s.needsCopy() {
		return p, err
	}
	if p.Last, err = m.catchUp(ctx, s); err != nil {
		return nil, err
	}
	p.Compared, err = compare(ctx, m.Name, m.From, m.To, s.old.State.FirstSeq, p.Last, true)
	return p, err
}

// quiesceAttempts bounds the rounds spent waiting for a stream to stop changing after its writes are blocked. A work
// queue can keep changing, because acknowledgements still remove its messages.
const quiesceAttempts = 50

func (m *Move) errStillChanging() error {
	return fmt.Errorf("stream %s keeps changing although writes to it are blocked: stop the clients that remove its messages, then retry", m.Name)
}

// restartsMax bounds how often a switch deletes cleat's copy of a stream and starts over because the copy lacks
// messages.
const restartsMax = 3

// fenceAndSwitch stops writes to the old stream, completes and verifies the copy in cleat, and makes the copy writable.
// compared is the number of messages that prepare has already verified, and through is the last sequence among them.
func (m *Move) fenceAndSwitch(ctx context.Context, compared, through uint64) (*Result, error) {
	begun := time.Now()
	if err := m.From.fence(ctx, m.Name); err != nil {
		return nil, fmt.Errorf("cannot stop writes to the stream on the old server: %w", err)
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
			return nil, fmt.Errorf("stream %s unexpectedly entered the migration phase %q: check that no other adopt command is running", m.Name, s.Phase)
		}
		if _, err := m.catchUp(ctx, s); err != nil {
			return nil, err
		}
		if err := m.From.purgeGaps(ctx, m.Name); err != nil {
			return nil, err
		}
		lost, removed, err := prune(ctx, m.Name, m.From, m.To)
		if err != nil {
			return nil, err
		}
		if len(lost) > 0 && tries == restartsMax {
			return nil, fmt.Errorf("the copy of stream %s lacks %d messages of the original, starting at sequence %d", m.Name, len(lost), lost[0])
		}
		if len(lost) > 0 { // The copy has outgrown its first limits, or a crash of nats-server brought back deleted messages.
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
			return r, m.activate(ctx, r, begun)
		}
		if tries == quiesceAttempts {
			return nil, m.errStillChanging()
		}
	}
}

// sameState reports whether both sides have the same message count and the same first and last sequence.
func (m *Move) sameState(ctx context.Context) (bool, error) {
	s, err := m.Status(ctx)
	if err != nil || s.Old == nil || s.New == nil {
		return false, err
	}
	return s.Old.Msgs == s.New.Msgs && s.Old.LastSeq == s.New.LastSeq && (s.Old.Msgs == 0 || s.Old.FirstSeq == s.New.FirstSeq), nil
}

// activate makes the copy in cleat writable, by giving it the original stream's configuration and consumers.
func (m *Move) activate(ctx context.Context, r *Result, begun time.Time) error {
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
	r.Warning = s.Config.sizeNote(s.New.Bytes)
	return nil
}

// finish removes the migration metadata from the new stream. The old stream is unchanged.
func (m *Move) finish(ctx context.Context) error {
	i, err := m.To.info(ctx, m.Name, false)
	if err != nil || i == nil {
		return err
	}
	cfg := i.Config.with(metaAdopted, "").with(metaSwitched, "")
	return m.To.request(ctx, "STREAM.UPDATE."+m.Name, cfg, nil)
}

// recreateMirror migrates a mirror by creating it empty in cleat, where it then copies its origin stream by itself.
func (m *Move) recreateMirror(ctx context.Context) (*Result, error) {
	s, err := m.Status(ctx)
	if err != nil || s.Phase != New {
		return nil, err
	}
	cfg := m.targetConfig(ctx, s).with(metaAdopted, m.Origin)
	if err := m.To.request(ctx, "STREAM.CREATE."+m.Name, cfg, nil); err != nil {
		return nil, fmt.Errorf("new side: %w", err)
	}
	return &Result{Name: m.Name, Last: s.Old.LastSeq}, nil
}

// prepared is the result of Move.prepare: the number of messages that it compared, and the last sequence among them.
type prepared struct{ Compared, Last uint64 }

// switchOver makes cleat serve a stream that prepare has copied. It is safe to retry after any failure. The result is
// nil if the stream was already switched.
func (m *Move) switchOver(ctx context.Context, p *prepared) (*Result, error) {
	s, err := m.Status(ctx)
	switch {
	case err != nil:
		return nil, err
	case s.Phase == Switched: // An interrupted rollback may have left the new side fenced.
		return nil, m.To.unfence(ctx, m.Name)
	case s.Phase == Finished, s.Phase == NewOnly:
		return nil, nil
	case s.IsMirror():
		return m.recreateMirror(ctx)
	}
	return m.fenceAndSwitch(ctx, p.Compared, p.Last)
}
