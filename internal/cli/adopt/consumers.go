package adopt

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// consumerInfo is the part of a consumer info reply that migration uses.
type consumerInfo struct {
	Name       string             `json:"name"`
	Config     api.ConsumerConfig `json:"config"`
	Delivered  api.SequenceInfo   `json:"delivered"`
	AckFloor   api.SequenceInfo   `json:"ack_floor"`
	AckPending int                `json:"num_ack_pending"`
}

// durables lists the durable consumers of a stream. Ephemeral consumers are not migrated.
func (s *Side) durables(ctx context.Context, name string) ([]*consumerInfo, error) {
	all, err := listAll(ctx, s, "CONSUMER.LIST."+name, func(c *consumerInfo) string { return c.Name })
	return slices.DeleteFunc(all, func(c *consumerInfo) bool { return c.Config.Durable == "" }), err
}

// fencePause is added to a consumer's pause deadline to pause it while a migration blocks writes to its stream. The
// deadline is extended instead of replaced, so that one that the user set can be recovered by subtraction.
const fencePause = 100 * 365 * 24 * time.Hour

// pausedByFence reports whether a consumer was paused by the migration rather than by the user. The migration adds 100
// years (fencePause) to the pause deadline, so any deadline more than ten years away is taken to be the migration's.
func pausedByFence(until *time.Time) bool { return until != nil && time.Until(*until) > fencePause/10 }

// pausedByUser returns the pause deadline that the user set, or nil.
func pausedByUser(until *time.Time) *time.Time {
	if pausedByFence(until) {
		own := until.Add(-fencePause)
		until = &own
	}
	if until == nil || time.Until(*until) <= 0 {
		return nil
	}
	return until
}

// pause pauses or resumes delivery to the durable consumers of a stream. Acknowledgements are still processed.
// nats-server 2.10 cannot pause consumers, so its clients may receive messages that cleat delivers again after the
// switch.
func (s *Side) pause(ctx context.Context, name string, on bool) error {
	if !canPause(s.Conn.ConnectedServerVersion()) {
		return nil
	}
	all, err := s.durables(ctx, name)
	if err != nil {
		return err
	}
	for _, c := range all {
		if pausedByFence(c.Config.PauseUntil) == on {
			continue
		}
		until, own := map[string]any{}, pausedByUser(c.Config.PauseUntil)
		switch {
		case on && own != nil:
			until["pause_until"] = own.Add(fencePause).UTC()
		case on:
			until["pause_until"] = time.Now().Add(fencePause).UTC()
		case own != nil:
			until["pause_until"] = own.UTC()
		}
		if err := s.request(ctx, "CONSUMER.PAUSE."+name+"."+c.Name, until, nil); err != nil {
			return err
		}
	}
	return nil
}

// consumers returns the durable consumers with their acknowledgement state. If necessary it reads a stream backup,
// because consumer info does not list out-of-order acknowledgements.
func (s *Side) consumers(ctx context.Context, name string) (all []*backup.Consumer, err error) {
	list, err := s.durables(ctx, name)
	if err != nil {
		return nil, err
	}
	exact := make(map[string]backup.ConsumerState)
	for _, c := range list {
		above := c.Delivered.Stream - min(c.AckFloor.Stream, c.Delivered.Stream)
		if c.AckPending > 0 && uint64(c.AckPending) != above {
			if exact, err = s.consumerStates(ctx, name, len(list)); err != nil {
				return nil, fmt.Errorf("read the consumer states of stream %s: %w", name, err)
			}
			break
		}
	}
	for _, c := range list {
		c.Config.PauseUntil = pausedByUser(c.Config.PauseUntil)
		b := &backup.Consumer{Config: c.Config, State: backup.ConsumerState{Delivered: c.Delivered, AckFloor: c.AckFloor}}
		if state, ok := exact[c.Name]; ok {
			b.State = state
		} else if c.AckPending == 0 {
			b.State.AckFloor = c.Delivered
		}
		all = append(all, b)
	}
	return all, nil
}

// consumerStates reads the states of n consumers from a stream backup. Once it has all n, it stops at the next stream
// message and skips the rest of the backup.
func (s *Side) consumerStates(ctx context.Context, name string, n int) (map[string]backup.ConsumerState, error) {
	states := make(map[string]backup.ConsumerState)
	err := s.snapshot(ctx, name, visitor{
		consumer: func(c *backup.Consumer) error {
			states[c.Config.Durable] = c.State
			return nil
		},
		message: func(*storage.Message) error {
			if len(states) >= n {
				return errStopReading
			}
			return nil
		},
	})
	return states, err
}
