package jetstream

import (
	"maps"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// Defaults are the choices for streams that make none themselves, by metadata that clients written
// for other servers do not know.
type Defaults struct {
	RocksDB    bool // file storage is kept by the rocksdb engine
	StaleReads bool // reads do not ask the leader
	LeaseReads bool // buckets use read leases, once the cluster's format permits them

	// MinReplicas is the lowest replica count of a stream in a cluster. Requests for fewer are raised to it.
	MinReplicas int
}

// complete adds to a configuration what it leaves to the server: for a stream that exists what it
// has, so that a client that does not know the metadata can neither change it by an update nor be
// refused when it creates the stream again; for a new one the defaults.
func (c streamCall) complete(cfg *api.StreamConfig) {
	chosen := make(map[string]string)
	if d := c.svc.opts.Defaults; d.RocksDB && cfg.Storage == api.FileStorage {
		chosen[api.MetadataStorage] = api.StorageRocksDB
	}
	if c.svc.opts.Defaults.StaleReads {
		chosen[api.MetadataReads] = api.ReadsStale
	}
	if c.svc.opts.Defaults.LeaseReads && isBucket(cfg.Name) && c.svc.cluster.Understands(meta.FormatReadLeases) {
		chosen[api.MetadataReads] = api.ReadsLease
	}
	existing := 0 // replicas
	if m := c.svc.cluster.Meta(); m != nil {
		if s := m.Stream(meta.Key{Account: c.account.broker.Name(), Name: cfg.Name}); s != nil {
			chosen, existing = s.Config.Metadata, s.Config.Replicas
		}
	}
	// A stream that is older than the minimum keeps its count until a request changes it.
	if c.svc.opts.Clustered && cfg.Replicas != existing {
		cfg.Replicas = max(cfg.Replicas, c.svc.opts.Defaults.MinReplicas)
	}
	for _, key := range []string{api.MetadataStorage, api.MetadataAudit, api.MetadataReads} {
		if _, said := cfg.Metadata[key]; said || chosen[key] == "" {
			continue
		}
		cfg.Metadata = maps.Clone(cfg.Metadata) // The request's, not ours to change.
		if cfg.Metadata == nil {
			cfg.Metadata = make(map[string]string)
		}
		cfg.Metadata[key] = chosen[key]
	}
}

// followDirect allows direct gets of a mirror as its origin allows them, and reports whether the
// configuration said so already.
func (c streamCall) followDirect(cfg *api.StreamConfig) bool {
	m := c.svc.cluster.Meta()
	if cfg.Mirror == nil || cfg.Mirror.External != nil || cfg.MirrorDirect || m == nil {
		return true
	}
	origin := m.Stream(meta.Key{Account: c.account.broker.Name(), Name: cfg.Mirror.Name})
	cfg.MirrorDirect = origin != nil && origin.Config.AllowDirect
	return !cfg.MirrorDirect
}
