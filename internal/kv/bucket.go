package kv

import (
	"maps"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// Bucket is the settings of a bucket, as users see them.
type Bucket struct {
	Name           string
	Description    string
	History        int           // revisions kept of each key
	TTL            time.Duration // 0: for ever
	MarkerTTL      time.Duration // how long the marker of an expired key stays; 0: no markers
	MaxValueBytes  int32         // -1: no limit
	MaxBytes       int64         // -1: no limit
	Engine         string        // file, memory or rocksdb
	Replicas       int
	Compressed     bool
	StaleReads     bool              // reads may miss the newest writes
	LeaseReads     bool              // replicas answer linearizable reads under read leases
	Metadata       map[string]string // the user's own
	RepublishTo    string            // empty: entries are not published again
	PlacementTags  []string
	PlacementGroup string // cluster
}

// StreamConfig is the configuration of the stream that holds the bucket, as clients request it.
func (b *Bucket) StreamConfig() api.StreamConfig {
	c := api.StreamConfig{
		Name: StreamName(b.Name), Description: b.Description, Subjects: []string{Subject(b.Name, ">")},
		MaxMsgsPerSubject: int64(max(b.History, 1)), MaxAge: b.TTL, MaxMsgSize: b.MaxValueBytes, MaxBytes: b.MaxBytes,
		MaxMsgs: -1, MaxConsumers: -1, Replicas: max(b.Replicas, 1),
		Discard: api.DiscardNew, AllowRollup: true, DenyDelete: true, AllowDirect: true,
		SubjectDeleteMarkerTTL: b.MarkerTTL, AllowMsgTTL: b.MarkerTTL > 0,
		Metadata: maps.Clone(b.Metadata),
	}
	if b.Compressed {
		c.Compression = api.S2Compression
	}
	if b.Engine == api.MemoryStorage.String() {
		c.Storage = api.MemoryStorage
	}
	if b.Engine == api.StorageRocksDB {
		c.Metadata = with(c.Metadata, api.MetadataStorage, api.StorageRocksDB)
	}
	if b.StaleReads {
		c.Metadata = with(c.Metadata, api.MetadataReads, api.ReadsStale)
	}
	if b.LeaseReads {
		c.Metadata = with(c.Metadata, api.MetadataReads, api.ReadsLease)
	}
	if b.RepublishTo != "" {
		c.Republish = &api.Republish{Source: Subject(b.Name, ">"), Destination: b.RepublishTo}
	}
	if len(b.PlacementTags) > 0 || b.PlacementGroup != "" {
		c.Placement = &api.Placement{Cluster: b.PlacementGroup, Tags: b.PlacementTags}
	}
	return c
}

func with(m map[string]string, key, value string) map[string]string {
	if m == nil {
		m = make(map[string]string)
	}
	m[key] = value
	return m
}

// BackupLocks is the bucket in which each continuous backup of an account holds a lock.
const BackupLocks = "cleat-backup"
