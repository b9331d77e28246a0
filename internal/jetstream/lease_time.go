package jetstream

import (
	"encoding/json"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/direct"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

const (
	// leaseTimeRoute, followed by a bucket name and a lease id, is the subject on which a server asks the bucket's leader
	// how long a lease has left.
	leaseTimeRoute = "CLEAT.LEASE.TIME."

	// leaseTimeTimeout bounds how long a get waits for that. It is far below the time for which clients wait.
	leaseTimeTimeout = time.Second
)

// leaseTime calls done once, on any goroutine, with the remaining time of a lease. Only the leader knows of renewals, so
// there is no answer if it is unreachable. The request is not retried, because a get waits for it.
func (s *Service) leaseTime(cs *cluster.Stream, id string, done func(direct.LeaseTime)) {
	m, leader := cs.Machine(), cs.Leader()
	if m == nil {
		done(direct.LeaseTime{})
		return
	}
	if _, exists := m.Leases().Get(id); !exists || s.remote == nil || leader == 0 || cs.IsLeader() {
		l := s.describeLease(cs, id)
		done(direct.LeaseTime{ID: l.ID, Remaining: l.Remaining})
		return
	}
	bucket, _ := kv.BucketName(cs.Name())
	s.remote.Ask(leader, cs.Account(), apiPrefix+leaseTimeRoute+bucket+"."+id, nil, leaseTimeTimeout, func(o forward.Outcome) {
		var l api.LeaseResponse
		if o.Verdict != forward.Answered || o.Refused || json.Unmarshal(o.Body, &l) != nil {
			done(direct.LeaseTime{})
			return
		}
		done(direct.LeaseTime{ID: l.ID, Remaining: l.Remaining})
	})
}

// describeLease returns a lease. Its ID is empty if it does not exist, or if this server does not lead the bucket.
func (s *Service) describeLease(cs *cluster.Stream, id string) api.LeaseInfo {
	h, m := s.of(cs), cs.Machine()
	if h == nil || m == nil {
		return api.LeaseInfo{}
	}
	if l, exists := m.Leases().Get(id); exists && !l.Timer {
		if described, leads := h.leases.Describe(m, []stream.Lease{l}); leads {
			return described[0]
		}
	}
	return api.LeaseInfo{}
}

// remaining serves leaseTimeRoute.
func (c leaseCall) remaining() {
	c.respond(&api.LeaseResponse{Header: c.header(), LeaseInfo: c.svc.describeLease(c.cs, c.name())})
}
