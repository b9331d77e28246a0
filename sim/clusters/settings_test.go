package clusters

import (
	"maps"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// bucketSettings are the settings that a simulated client creates a bucket with.
type bucketSettings struct {
	Name          string
	History       int
	MaxValueBytes int32  // -1: no limit
	MaxBytes      int64  // -1: no limit
	Engine        string // file, memory or rocksdb
	Replicas      int
	LeaseReads    bool
	Metadata      map[string]string
}

// StreamConfig returns the configuration of the bucket's stream, as clients request it.
func (b *bucketSettings) StreamConfig() api.StreamConfig {
	c := api.StreamConfig{
		Name: kv.StreamName(b.Name), Subjects: []string{kv.Subject(b.Name, ">")},
		MaxMsgsPerSubject: int64(max(b.History, 1)), MaxMsgSize: b.MaxValueBytes, MaxBytes: b.MaxBytes,
		MaxMsgs: -1, MaxConsumers: -1, Replicas: max(b.Replicas, 1),
		Discard: api.DiscardNew, AllowRollup: true, DenyDelete: true, AllowDirect: true,
		Metadata: maps.Clone(b.Metadata),
	}
	set := func(key, value string) {
		if c.Metadata == nil {
			c.Metadata = make(map[string]string)
		}
		c.Metadata[key] = value
	}
	if b.Engine == api.MemoryStorage.String() {
		c.Storage = api.MemoryStorage
	}
	if b.Engine == api.StorageRocksDB {
		set(api.MetadataStorage, api.StorageRocksDB)
	}
	if b.LeaseReads {
		set(api.MetadataReads, api.ReadsLease)
	}
	return c
}
