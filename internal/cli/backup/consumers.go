package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/natskv"
)

// positions holds the durable consumers of one stream. They are read before any stream of the checkpoint. A worker
// stores its result before it acknowledges, so the checkpoint then has the result of every acknowledged message.
type positions struct {
	created   time.Time // the stream's creation time
	consumers map[string]position
}

type position struct {
	Name      string             `json:"name"`
	Config    api.ConsumerConfig `json:"config"`
	Delivered api.SequenceInfo   `json:"delivered"`
	AckFloor  api.SequenceInfo   `json:"ack_floor"`
	Pending   int                `json:"num_ack_pending"`
}

func (s source) positions(ctx context.Context, info *api.StreamInfo) (*positions, error) {
	p := &positions{created: info.Created, consumers: map[string]position{}}
	if info.State.Consumers == 0 || info.Config.Mirror != nil {
		return p, nil
	}
	// There may be a fleet of watchers, so ask without them first.
	all, total, err := s.consumerPage(ctx, info.Config.Name, []byte(api.ListReplicated))
	if err == nil && len(all) < total {
		all, err = natskv.ListAll(func(c position) string { return c.Name }, func(offset int) ([]position, int, error) {
			return s.consumerPage(ctx, info.Config.Name, map[string]int{"offset": offset})
		})
	}
	if err != nil {
		return nil, err
	}
	for _, c := range all {
		if c.Config.Durable != "" {
			p.consumers[c.Config.Durable] = c
		}
	}
	return p, nil
}

// consumerPage returns one page of a stream's consumers, and their total number.
func (s source) consumerPage(ctx context.Context, stream string, request any) ([]position, int, error) {
	var page struct {
		Total     int        `json:"total"`
		Consumers []position `json:"consumers"`
		Missing   []string   `json:"missing"`
	}
	if err := s.request(ctx, "CONSUMER.LIST."+stream, request, &page); err != nil {
		return nil, 0, fmt.Errorf("list consumers: %w", err)
	}
	if len(page.Missing) > 0 {
		return nil, 0, fmt.Errorf("consumer %s is unavailable", page.Missing[0])
	}
	return page.Consumers, page.Total, nil
}

// state returns the consumer's state in a stream that ends at revision last. It omits the individual acknowledgements
// above the ack floor, so a restored consumer receives those messages again.
func (c *position) state(last uint64) archive.ConsumerState {
	return archive.ConsumerState{
		Delivered: api.SequenceInfo{Consumer: c.Delivered.Consumer, Stream: min(c.Delivered.Stream, last)},
		AckFloor:  api.SequenceInfo{Consumer: c.AckFloor.Consumer, Stream: min(c.AckFloor.Stream, last)},
	}
}

// upTo returns the consumers, by name, for a stream that was created at the given time and ends at revision last.
func (p *positions) upTo(last uint64, created time.Time) (all []*archive.Consumer) {
	if !p.created.Equal(created) {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(p.consumers)) {
		c := p.consumers[name]
		all = append(all, &archive.Consumer{Config: c.Config, State: c.state(last)})
	}
	return all
}

// rewind moves a consumer in a full copy back to the position in p, which was read before the copy. A consumer that has
// not moved since keeps the copy's more exact state. If p is nil, the consumer is unchanged.
func (p *positions) rewind(c *archive.Consumer, created time.Time) *archive.Consumer {
	if p == nil {
		return c
	}
	var was position // A consumer that did not exist yet had acknowledged nothing.
	if p.created.Equal(created) {
		was = p.consumers[c.Config.Durable]
	}
	if s := &c.State; s.AckFloor.Stream != was.AckFloor.Stream || s.Delivered.Stream != was.Delivered.Stream || len(s.Pending) != was.Pending {
		c.State = was.state(s.Delivered.Stream)
	}
	return c
}
