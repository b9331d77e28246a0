package delivery

import (
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// WatcherAddresses returns the client addresses of the stream's watchers that run on this server.
func (s *Service) WatcherAddresses(g Group) (addresses []string) {
	set := s.Of(g)
	if set == nil {
		return nil
	}
	for _, c := range set.List() {
		if w := stateOf(c); w != nil && !c.replicated && consumer.IsWatcher(&w[0].Config) && w[0].clientAddress() != "" {
			addresses = append(addresses, w[0].clientAddress())
		}
	}
	return addresses
}
