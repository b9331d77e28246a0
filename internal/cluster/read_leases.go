package cluster

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/uptime"
)

// ReadLeaseWait returns how long a replica may still serve reads under a read lease after a majority of the stream's
// replicas has stopped. The wait applies even after a stream's read leases were disabled, because its replicas may not
// have applied that change yet. Such a stream still has the api.MetadataReads key, with an empty value.
func ReadLeaseWait(s *meta.Stream) time.Duration {
	if _, set := s.Config.Metadata[api.MetadataReads]; !set || s.Config.StaleReads() || len(s.Members()) < 2 {
		return 0
	}
	return replica.LeaseWait
}

// leaseConfig returns the read lease configuration of a stream's replica. Every replica has one, because leases can be
// enabled at any time. m is nil for a replica that has its Raft log but no state machine.
func (c *Cluster) leaseConfig(m replica.Machine) *replica.ReadLeaseConfig {
	cfg := &replica.ReadLeaseConfig{Clock: c.opts.LeaseClock, CountsSuspend: true, Stats: &c.leaseStats}
	if cfg.Clock == nil {
		cfg.Clock, cfg.CountsSuspend = uptime.Now, uptime.CountsSuspend
	}
	if s, ok := m.(*stream.Stream); ok {
		cfg.Scope = stream.ReadScope{Stream: s}
	}
	return cfg
}
