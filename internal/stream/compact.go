package stream

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// CompactMode says what a compaction removes.
type CompactMode byte

const (
	// CompactBySetting removes the markers that are older than api.MetadataCompactAfter, with their keys' history.
	CompactBySetting CompactMode = iota
	// CompactOnRequest removes the history of every deleted key, and the markers that are older than api.CompactAge.
	CompactOnRequest
)

// Bounds of one command. Replicas must agree on them, so they cannot change without a new kind.
const (
	compactRevisionsMax = 256
	compactBytesMax     = 4 << 20 // a retention window copies what is removed
)

// compactedChangesKept is the least time for which watchers can still replay the changes of a bucket that compacts itself.
// Older ones are dropped, so that compacted keys do not stay in memory until the change log's budget is used up.
const compactedChangesKept = 3 * time.Minute

// compactAge returns the age at which a compaction removes markers, or 0 if it removes nothing.
func (set *settings) compactAge(mode CompactMode) (time.Duration, *api.Error) {
	switch {
	case set == nil, set.Config.Restoring():
		return 0, api.ErrUnavailable
	case set.Config.Sealed:
		return 0, api.ErrSealed
	case set.Config.DenyPurge:
		return 0, api.ErrStreamPurge.With("stream purge not permitted")
	case mode == CompactOnRequest:
		return api.CompactAge, nil
	}
	return set.Config.CompactAfter(), nil
}

// Compaction is one pass over a bucket's markers.
type Compaction struct {
	Mode CompactMode
	Left api.RevisionRange // the revisions that remain to be examined
}

// Done reports whether the pass has ended.
func (c *Compaction) Done() bool { return c.Left.From > c.Left.To }

// Next examines a bounded number of markers at the log time now. If any can be compacted, it returns a command, whose
// result the caller must pass to Applied. A refusal is an *api.Error. Any goroutine may call it.
func (c *Compaction) Next(s *Stream, now int64) (command []byte, err error) {
	age, refused := s.settings.Load().compactAge(c.Mode)
	if refused != nil {
		return nil, refused
	}
	young := s.engine.SeqAtTime(now - int64(age) + 1)
	if age == 0 {
		c.Left = api.RevisionRange{From: 1}
	} else if c.Mode == CompactBySetting || s.Config().MaxMsgsPerSubject == 1 {
		c.Left.To = min(c.Left.To, max(young, 1)-1)
	}
	if c.Done() {
		return nil, s.Err()
	}
	if _, err := s.IndexMarkers(); err != nil {
		return nil, err
	}
	batch := compactRevisionsMax // A client waits for one round trip per batch.
	if c.Mode == CompactBySetting {
		batch = StepSizesOf(s.Config()).Compacted
	}
	var previous uint64
	for _, marker := range c.take(s, batch) {
		seq, subj, _ := s.engine.NextSeq(nil, marker)
		if seq != marker || s.idleLocks.needs(s.engine, subj, marker, now) {
			continue
		}
		if marker >= young {
			if key, _ := s.engine.Subject(subj); key.Msgs <= 1 {
				continue
			}
		}
		if command == nil {
			command = []byte{byte(KindCompact), byte(c.Mode)}
		}
		command, previous = binary.AppendUvarint(command, marker-previous), marker
	}
	if c.Done() {
		s.idleLocks.prune(s.engine)
	}
	return command, s.Err()
}

// take returns the next markers up to the limit, as far as they are indexed, and advances the pass beyond them.
func (c *Compaction) take(s *Stream, limit int) []uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	known := c.Left
	if !s.markers.complete() {
		known.To = min(known.To, s.markers.unread.From-1)
	}
	markers := s.markers.list(known, limit)
	if len(markers) == limit {
		known.To = markers[len(markers)-1]
	}
	c.Left.From = max(c.Left.From, known.To+1)
	return markers
}

// Applied rewinds the pass to the first marker that its last command has not finished.
func (c *Compaction) Applied(r *Result) {
	if r.Seq != 0 {
		c.Left.From = r.Seq
	}
}

func (a *apply) applyCompact(body []byte, r *Result) error {
	d := fields.Reader{B: body}
	mode := CompactMode(d.Byte())
	if d.Bad || mode > CompactOnRequest {
		return errCommand
	}
	var age time.Duration
	if age, r.Err = a.set.compactAge(mode); age == 0 {
		return nil
	}
	if log := a.s.observers.changes.log.Load(); log != nil && mode == CompactBySetting {
		log.DropBefore(a.stamp - int64(max(age, compactedChangesKept)))
	}
	defer a.retainer.compacting()()
	bytes := a.tx.State().Bytes
	for marker := uint64(0); len(d.B) > 0; {
		marker += d.Uvarint()
		if d.Bad {
			return errCommand
		}
		subj, seqs, err := a.compactable(marker, mode, age)
		if err != nil {
			return err
		}
		for _, seq := range seqs { // Oldest first, so that a key stays deleted if the command ends within it.
			if r.Purged == compactRevisionsMax || bytes-a.tx.State().Bytes >= compactBytesMax {
				r.Seq = marker
				return nil
			}
			if err := a.remove(seq, subj, compactionOf(marker)); err != nil {
				return err
			}
			r.Purged++
		}
	}
	return nil
}

// compactable returns the revisions that the compaction of a marker removes. Of a long history it returns only enough to
// exceed compactRevisionsMax.
func (a *apply) compactable(marker uint64, mode CompactMode, age time.Duration) (subj string, seqs []uint64, err error) {
	m, ok, err := found(a.tx.Load(marker))
	if err != nil {
		return "", nil, fmt.Errorf("stream: load message %d: %w", marker, err)
	}
	if !ok || !header.IsMarker(m.Header) {
		return "", nil, nil
	}
	key, _ := a.tx.Subject(m.Subject)
	switch old := m.Time <= a.stamp-int64(age); {
	case key.Last != marker, lockOf(a.tx, m.Subject).inUse(a.stamp):
	case old && key.Msgs == 1:
		seqs = []uint64{marker}
	case old:
		seqs = a.oldest(m.Subject, marker+1, compactRevisionsMax+1)
	case mode == CompactOnRequest:
		seqs = a.oldest(m.Subject, marker, compactRevisionsMax+1)
	}
	return m.Subject, seqs, nil
}

// newestIn returns a subject's newest message, or the zero Message. A read error is left in r.Err.
func newestIn(r storage.Reader, subj string) (m storage.Message) {
	if key, ok := r.Subject(subj); ok {
		m, _ = r.Load(key.Last)
	}
	return m
}
