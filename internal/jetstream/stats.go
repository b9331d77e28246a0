package jetstream

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Requests counts the API requests of all accounts, and those answered with an error.
func (s *Service) Requests() (total, errors uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, a := range s.accounts { // order: a sum
		total += a.total.Load()
		errors += a.errors.Load()
	}
	return total, errors
}

// RequestsOf counts the requests of one account.
func (s *Service) RequestsOf(account string) (total, errors uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	a := s.accounts[account]
	if a == nil {
		return 0, 0
	}
	return a.total.Load(), a.errors.Load()
}

// Consumers returns the info of a stream's consumers that run on this server, sorted by name.
func (s *Service) Consumers(cs *cluster.Stream) []api.ConsumerInfo {
	h := s.of(cs)
	if h == nil {
		return nil
	}
	var all []api.ConsumerInfo
	for _, one := range h.consumers.List() {
		all = append(all, *one.Info())
	}
	return all
}

// ConsumerSummary is the part of a consumer's info that is cheap to get.
type ConsumerSummary = delivery.Summary

// ConsumerSummaries describes a stream's consumers that run on this server; see delivery.Set.Summaries.
func (s *Service) ConsumerSummaries(cs *cluster.Stream) []ConsumerSummary {
	if h := s.of(cs); h != nil {
		return h.consumers.Summaries()
	}
	return nil
}

// NumConsumers returns the number of a stream's consumers that run on this server.
func (s *Service) NumConsumers(cs *cluster.Stream) int {
	if h := s.of(cs); h != nil {
		return h.consumers.Len()
	}
	return 0
}

// followed returns the records of a stream's replicated consumers that do not run on this server.
func (s *Service) followed(cs *cluster.Stream) (*hosted, *stream.Stream, []*consumer.Entry) {
	h, m := s.of(cs), cs.Machine()
	if h == nil || m == nil {
		return nil, nil, nil
	}
	return h, m, slices.DeleteFunc(m.Consumers().List(), func(e *consumer.Entry) bool { return h.consumers.Get(e.Name()) != nil })
}

// Followed returns the info of a stream's replicated consumers that do not run on this server. It reads the local
// replica, so the info may be stale.
func (s *Service) Followed(cs *cluster.Stream) (all []api.ConsumerInfo) {
	h, m, entries := s.followed(cs)
	for _, e := range entries {
		held := m.Freeze()
		info := m.Consumers().Info(held, cs.Name(), e, s.delivery.Now())
		held.Release()
		if m.Err() == nil {
			info.Cluster = h.ClusterOf(true, e.Created)
			info.NumPending = 0 // Only the leader reports it, because dashboards add it up over all servers.
			all = append(all, *info)
		}
	}
	return all
}

// NumFollowed counts those consumers.
func (s *Service) NumFollowed(cs *cluster.Stream) int {
	_, _, entries := s.followed(cs)
	return len(entries)
}

// DescribeCopies adds the progress of a stream's mirror or sources to info, if this server does the copying.
func (s *Service) DescribeCopies(cs *cluster.Stream, info *api.StreamInfo) {
	if h := s.of(cs); h != nil && cs.IsLeader() {
		h.copies.Describe(info)
	}
}

// RequestsQueued returns the number of API requests that wait for a worker.
func (s *Service) RequestsQueued() (n uint64) {
	for _, t := range s.tenants.All() {
		n += uint64(t.Requests.Len())
	}
	return n
}

// MetaPeers returns the members of the meta group other than its leader, and the leader's short name. The name is "" if
// there is no leader.
func (s *Service) MetaPeers() (others []*api.PeerInfo, leader string) {
	i := s.cluster.MetaInfo()
	if i.Leader != 0 {
		leader = PeerID(i.Leader)
	}
	return peerInfos(i.Others), leader
}

// WatchStats describes this server's logs of recent changes, and how often its watchers missed changes.
type WatchStats = delivery.WatchStats

// WatchStats returns the current figures.
func (s *Service) WatchStats() WatchStats { return s.delivery.WatchStats() }

// Operation is the count of one kind of operation on keys.
type Operation = opstats.Operation

// Operations returns the counts since the server started.
func (s *Service) Operations() []Operation { return s.ops.Operations() }
