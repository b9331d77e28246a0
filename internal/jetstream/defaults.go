package jetstream

import (
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/kv"
)

// Defaults are the choices for streams that make none themselves, by metadata that clients written
// for other servers do not know.
type Defaults struct {
	RocksDB    bool // file storage is kept by the rocksdb engine
	StaleReads bool // reads do not ask the leader
	LeaseReads bool // buckets use read leases, once the cluster's format permits them

	// MinReplicas is the lowest replica count of a stream in a cluster. Requests for fewer are raised to it.
	MinReplicas int

	// Bucket returns the default settings of a new bucket, as metadata. It may be nil.
	Bucket func(name string) map[string]string
}

// complete adds the server-wide defaults to the configuration of a new stream. For an existing stream it adds that
// stream's values of the same settings.
func (c streamCall) complete(cfg, old *api.StreamConfig) {
	d := c.svc.opts.Defaults
	// A stream that is older than the minimum keeps its count until a request changes it.
	if c.svc.opts.Clustered && (old == nil || cfg.Replicas != old.Replicas) {
		cfg.Replicas = max(cfg.Replicas, d.MinReplicas)
	}
	if old != nil {
		cfg.InheritSticky(old)
		return
	}
	chosen := make(map[string]string)
	if d.RocksDB && cfg.Storage == api.FileStorage {
		chosen[api.MetadataStorage] = api.StorageRocksDB
	}
	if d.StaleReads {
		chosen[api.MetadataReads] = api.ReadsStale
	}
	if d.LeaseReads && isBucket(cfg.Name) && c.svc.cluster.Understands(meta.FormatReadLeases) {
		chosen[api.MetadataReads] = api.ReadsLease
	}
	cfg.DefaultSettings(chosen)
}

// applyBucketDefaults adds the operator's defaults to the normalized configuration of a new bucket. It skips a setting
// that the bucket cannot have, such as auditing on a mirror, because the request itself is valid.
func (c streamCall) applyBucketDefaults(cfg *api.StreamConfig) {
	bucket, ok := kv.BucketName(cfg.Name)
	if !ok || c.svc.opts.Defaults.Bucket == nil {
		return
	}
	settings := c.svc.opts.Defaults.Bucket(bucket)
	for _, key := range slices.Sorted(maps.Keys(settings)) { // Sorted, so that cleat.retain precedes cleat.retain_bytes.
		if _, named := cfg.Metadata[key]; named {
			continue
		}
		next := *cfg
		next.DefaultSettings(map[string]string{key: settings[key]})
		if key == api.MetadataKeepTTL { // Watchers see a key expire only through its marker.
			next.SubjectDeleteMarkerTTL = max(next.SubjectDeleteMarkerTTL, time.Second)
		}
		next, err := next.Normalize(false)
		switch f := meta.FormatOf(&next); {
		case err != nil:
		case f > 0 && !c.svc.cluster.Understands(f):
			c.svc.log.Warn("Skipped a bucket default because not all servers support it; upgrade all servers, and finalize the upgrade if it is held",
				"account", c.account.broker.Name(), "stream", cfg.Name, "setting", key)
		default:
			*cfg = next
		}
	}
}

// followDirect sets a mirror's MirrorDirect to its origin's AllowDirect. It returns false if it changed the
// configuration.
func (c streamCall) followDirect(cfg *api.StreamConfig) bool {
	m := c.svc.cluster.Meta()
	if cfg.Mirror == nil || cfg.Mirror.External != nil || m == nil {
		return true
	}
	origin := m.Stream(meta.Key{Account: c.account.broker.Name(), Name: cfg.Mirror.Name})
	if origin == nil || cfg.MirrorDirect == origin.Config.AllowDirect {
		return true
	}
	if old := c.currentConfig(cfg.Name); cfg.MirrorDirect && old != nil && old.MirrorDirect {
		return true // An earlier release stored this value, and repeating its request must change nothing.
	}
	cfg.MirrorDirect = origin.Config.AllowDirect
	return false
}
