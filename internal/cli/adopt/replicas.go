package adopt

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

const outOfSpaceHint = "free space in cleat, or add --replicas 1, which starts the unfinished copies anew with one replica each"

// targetConfig returns the configuration with which cleat gets the stream.
func (m *Move) targetConfig(ctx context.Context, s *Status) config {
	cfg := s.Config.forTarget()
	count, metadata := m.To.API.RestoredReplicas(ctx, m.Name, cfg.replicas(), cfg.metadata(), m.Replicas)
	cfg.set("num_replicas", count)
	cfg.set("metadata", metadata)
	return cfg
}

// DropLargerCopies deletes the unfinished copies that have more replicas than Options.Replicas, so that they start anew. A
// copy keeps its count until the switch, and all of them must make room before any continues.
func (m *Migration) DropLargerCopies(ctx context.Context, moves []*Move) error {
	if m.Replicas == 0 {
		return nil
	}
	return m.Each(ctx, moves, func(ctx context.Context, move *Move) error {
		s, err := move.Status(ctx)
		if err != nil || s.old == nil || s.new == nil {
			return err
		}
		has, copied := s.new.Config.replicas(), api.StreamConfig{Metadata: s.new.Config.metadata()}
		if has <= m.Replicas || !copied.RestoringParts() {
			return nil
		}
		m.Log("%s: copying it anew, because its copy has %d replicas", move.Name, has)
		if err := move.To.request(ctx, "STREAM.DELETE."+move.Name, nil, nil); err != nil {
			return fmt.Errorf("restart the copy: %w", err)
		}
		return nil
	})
}

// outOfSpace is kvclient.OutOfSpace for errors that terse may have converted.
func outOfSpace(err error) bool {
	reply, ok := errors.AsType[*apiError](err)
	return ok && kvclient.OutOfSpace((*jetstream.APIError)(reply))
}
