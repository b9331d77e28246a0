package delivery

import (
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// WatcherAddresses returns the client addresses of the stream's watchers that run on this server or were announced to it.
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
	if f := s.failover; f != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, w := range f.byStream[streamKey{g.Account(), g.Name()}] { // order: a set
			if consumer.IsWatcher(&w.Config) && w.clientAddress() != "" {
				addresses = append(addresses, w.clientAddress())
			}
		}
	}
	return addresses
}
