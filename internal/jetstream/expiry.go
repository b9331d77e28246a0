package jetstream

import (
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
)

// Republish publishes the copies of expiry markers at the end of the turn; see cluster.Options.Republish.
func (s *Service) Republish(cs *cluster.Stream, copies []*stream.Republished) {
	if h := s.of(cs); h != nil {
		s.replies.republish(h.account, copies)
	}
}
