package jetstream

import (
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/kv"
)

// BucketLoad is one bucket's share of Service.Operations.
type BucketLoad struct {
	Account, Bucket string
	Gets, Writes    uint64
}

// BucketLoads lists the buckets that have a replica or have been used on this server, in no particular order. A write is
// counted by its client's server, which may have no replica.
func (s *Service) BucketLoads() (all []BucketLoad) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for cs, h := range s.hosted { // order: none is promised
		name, ok := kv.BucketName(cs.Name())
		l := BucketLoad{cs.Account(), name, h.load.Gets.Load(), h.load.Writes.Load()}
		if ok && !cs.Gone() && (cs.Machine() != nil || l.Gets+l.Writes > 0) {
			all = append(all, l)
		}
	}
	return all
}

// loadOf returns nil for a stream that has stopped.
func (s *Service) loadOf(cs *cluster.Stream) *opstats.Load {
	if h := s.of(cs); h != nil {
		return &h.load
	}
	return nil
}
