package adopt

import (
	"context"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
)

// Phase is the stage that a stream has reached. The package comment describes the phases.
type Phase string

// The phases of a stream's migration. Their values appear in structured output and must not change.
const (
	New       Phase = "new"
	Following Phase = "following"
	Fenced    Phase = "fenced"
	Switched  Phase = "switched"
	Returned  Phase = "returned"
	Finished  Phase = "finished"
	Conflict  Phase = "in the way" // the new side has an unrelated stream of the same name
	NewOnly   Phase = "here only"  // the stream exists only on the new side
)

// Move is the migration of one stream.
type Move struct {
	From, To *Side
	Name     string
	Replicas int    // on the new side; 0 leaves the count to the server
	Origin   string // the old server's name, recorded in the new stream's metadata
	// Progress is called periodically while messages are copied. It may be nil.
	Progress func(at, of uint64)
}

// Status is the state of a stream on both sides.
type Status struct {
	Name     string
	Phase    Phase
	Old, New *api.StreamState // nil if the stream does not exist on that side
	Config   config           // the old stream's configuration, as it was before the fence
	old, new *info
	move     *Move
}

// Status queries both sides.
func (m *Move) Status(ctx context.Context) (*Status, error) {
	s := &Status{Name: m.Name, move: m}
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
		was, ok, err := s.old.Config.unfenced()
		if err != nil {
			return nil, err
		}
		fenced = ok
		if ok {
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
		s.Phase = NewOnly
	case fenced:
		s.Phase = Finished
	default:
		s.Phase = Conflict
	}
	return s, nil
}

// errGone is the error for a stream that disappeared from the old side during its migration.
func (m *Move) errGone() error {
	return fmt.Errorf("the old server no longer has stream %s; if it was killed, search its log and docs/moving-from-nats-server.md for \"checksums do not match\"", m.Name)
}

// isDerived reports whether the stream mirrors or sources other streams. Such a stream must be rolled back after the
// streams that it copies.
func (s *Status) isDerived() bool { return s.IsMirror() || s.Old != nil && s.Config.hasSources() }

// IsMirror reports whether the stream is a mirror.
func (s *Status) IsMirror() bool { return s.Old != nil && s.Config.isMirror() }

// Migrated reports whether the new side serves the stream.
func (s *Status) Migrated() bool {
	return s.Phase == Switched || s.Phase == Finished || s.Phase == NewOnly
}

// needsCopy reports whether messages may still have to be copied from the old server to cleat.
func (s *Status) needsCopy() bool {
	return !s.IsMirror() && (s.Phase == New || s.Phase == Following || s.Phase == Fenced)
}

// deleteCopyCommand returns the shell command that deletes cleat's copy of the stream. The command names the cleat
// server explicitly, because against the old server it would delete the live stream.
func (m *Move) deleteCopyCommand() string { return m.To.Target.Command("nats", "stream", "rm", m.Name) }
