package adopt

import (
	"context"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// consumerInfo is a consumer as a server describes it.
type consumerInfo struct {
	Name       string             `json:"name"`
	Config     api.ConsumerConfig `json:"config"`
	Delivered  api.SequenceInfo   `json:"delivered"`
	AckFloor   api.SequenceInfo   `json:"ack_floor"`
	AckPending int                `json:"num_ack_pending"`
}

// durables lists the durable consumers of a stream. The others end with their clients.
func (s *Side) durables(ctx context.Context, name string) (all []*consumerInfo, err error) {
	for offset := 0; ; {
		var page struct {
			Total     int             `json:"total"`
			Consumers []*consumerInfo `json:"consumers"`
		}
		if err := s.request(ctx, "CONSUMER.LIST."+name, map[string]int{"offset": offset}, &page); err != nil {
			return nil, err
		}
		for _, c := range page.Consumers {
			if c.Config.Durable != "" {
				all = append(all, c)
			}
		}
		if offset += len(page.Consumers); offset >= page.Total || len(page.Consumers) == 0 {
			return all, nil
		}
	}
}

// held is by how much longer a consumer is paused while its stream is behind a fence, so that what its user asked for is not
// forgotten.
const held = 100 * 365 * 24 * time.Hour

// isHeld reports whether a pause is one of a fence. Nobody else pauses for ten years.
func isHeld(until *time.Time) bool { return until != nil && time.Until(*until) > held/10 }

// pausedByUser is until when a consumer would be paused without a fence, nil if it would not.
func pausedByUser(until *time.Time) *time.Time {
	if isHeld(until) {
		own := until.Add(-held)
		until = &own
	}
	if until == nil || time.Until(*until) <= 0 {
		return nil
	}
	return until
}

// pause has the durable consumers of a stream deliver nothing, or go on. Acknowledgements are still taken. Servers before 2.11
// cannot do it: their workers may be given messages that they will be given again by the new side.
func (s *Side) pause(ctx context.Context, name string, on bool) error {
	if !canPause(s.Conn.ConnectedServerVersion()) {
		return nil
	}
	all, err := s.durables(ctx, name)
	if err != nil {
		return err
	}
	for _, c := range all {
		if isHeld(c.Config.PauseUntil) == on {
			continue
		}
		until, own := map[string]any{}, pausedByUser(c.Config.PauseUntil)
		switch {
		case on && own != nil:
			until["pause_until"] = own.Add(held).UTC()
		case on:
			until["pause_until"] = time.Now().Add(held).UTC()
		case own != nil:
			until["pause_until"] = own.UTC()
		}
		if err := s.request(ctx, "CONSUMER.PAUSE."+name+"."+c.Name, until, nil); err != nil {
			return err
		}
	}
	return nil
}

// consumers gives the durable consumers with what they have acknowledged. Where that was out of order only a backup tells.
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
				return nil, fmt.Errorf("read what the consumers of stream %s have acknowledged: %w", name, err)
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

// consumerStates reads them from a backup: up to its first message where they come first.
func (s *Side) consumerStates(ctx context.Context, name string, n int) (map[string]backup.ConsumerState, error) {
	states := make(map[string]backup.ConsumerState)
	err := s.snapshot(ctx, name, visitor{
		consumer: func(c *backup.Consumer) error {
			states[c.Config.Durable] = c.State
			return nil
		},
		message: func(*storage.Message) error {
			if len(states) >= n {
				return errEnough
			}
			return nil
		},
	})
	return states, err
}
