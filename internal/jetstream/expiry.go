package jetstream

import (
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
)

// Republish publishes the delete markers of expired keys to the stream's republish subjects. They are sent with the
// current batch of replies; see cluster.Options.Republish.
func (s *Service) Republish(cs *cluster.Stream, copies []*stream.Republished) {
	if h := s.of(cs); h != nil {
		s.acks.Republish(h.account, copies)
	}
}
