package api

import (
	"maps"
	"strconv"
	"strings"
	"time"
)

// serverMetadataPrefix begins the metadata keys that the server owns. What clients send under it is
// dropped; it is stamped again into every answer.
const serverMetadataPrefix = "_nats."

const metadataRequiredLevel = serverMetadataPrefix + "req.level"

// Metadata keys for bucket settings that the stream configuration has no field for.
const (
	// MetadataStorage chooses the engine behind file storage: StorageRocksDB.
	MetadataStorage = "cleat.storage"
	// MetadataReads set to ReadsStale gives up linearizable default reads. ReadsLease keeps them, and serves them
	// under read leases.
	MetadataReads = "cleat.reads"
	// MetadataResume set to ResumeStrict refuses to resume a watch if changes may be missing.
	MetadataResume = "cleat.resume"

	// MetadataRestoring marks a stream that is being made of a backup. It has no subjects yet.
	MetadataRestoring = "cleat.restoring"
	restoringParts    = "parts" // its value if there are several

	// MetadataAdopted marks a stream that `cleat adopt` has switched to cleat, and can still roll back. Its value names
	// the old server.
	MetadataAdopted = "cleat.adopt.from"

	// MetadataReach of a consumer says who gets what it delivers, if not everybody does: see broker.Reach. The server
	// sets it.
	MetadataReach = "cleat.delivers_to"

	// HeaderReads set to ReadsStale in a direct get permits a stale answer to that one.
	HeaderReads = "Cleat-Reads"

	StorageRocksDB = "rocksdb"
	ReadsStale     = "stale"
	ReadsLease     = "lease"
	ResumeStrict   = "strict"
)

// Engine names the storage engine that the configuration asks for: "file", "memory" or "rocksdb".
func (c *StreamConfig) Engine() string {
	if c.Storage == FileStorage && c.Metadata[MetadataStorage] == StorageRocksDB {
		return StorageRocksDB
	}
	return c.Storage.String()
}

// StaleReads reports whether default reads may be served without asking for the read index.
func (c *StreamConfig) StaleReads() bool { return c.Metadata[MetadataReads] == ReadsStale }

// LeaseReads reports whether replicas may answer linearizable reads locally, under read leases.
func (c *StreamConfig) LeaseReads() bool { return c.Metadata[MetadataReads] == ReadsLease }

// StrictResume reports whether a resume that cannot be complete is refused.
func (c *StreamConfig) StrictResume() bool { return c.Metadata[MetadataResume] == ResumeStrict }

// Restoring reports whether the stream takes in a backup.
func (c *StreamConfig) Restoring() bool { return c.Metadata[MetadataRestoring] != "" }

// Incomplete reports whether the stream is being restored from a single archive, and so must not be used. Releases up
// to 0.3 let clients set the metadata key themselves, so a stream with subjects, sources or a mirror does not count.
func (c *StreamConfig) Incomplete() bool {
	return c.Restoring() && !c.RestoringParts() && len(c.Subjects)+len(c.Sources) == 0 && c.Mirror == nil
}

// RestoringParts reports whether the stream takes in several backups, one after the other.
func (c *StreamConfig) RestoringParts() bool { return c.Metadata[MetadataRestoring] == restoringParts }

// ForParts is ForRestore for a stream that comes in several backups. What leaves the original between them is removed
// here later, so that bounds that refuse messages cannot apply meanwhile.
func (c *StreamConfig) ForParts() *StreamConfig {
	r := c.ForRestore()
	r.Metadata[MetadataRestoring], r.AllowDirect = restoringParts, c.AllowDirect
	if r.Discard == DiscardNew {
		r.MaxMsgs, r.MaxBytes = -1, -1
		if r.DiscardNewPerSubject {
			r.DiscardNewPerSubject, r.MaxMsgsPerSubject = false, -1
		}
	}
	return r
}

// ForRestore is the configuration under which a stream takes in the backup of one that has
// configuration c: nothing enters it or leaves it but for the limits, and nobody copies.
func (c *StreamConfig) ForRestore() *StreamConfig {
	r := *c
	r.Metadata = maps.Clone(c.Metadata)
	if r.Metadata == nil {
		r.Metadata = make(map[string]string)
	}
	r.Metadata[MetadataRestoring] = "true"
	r.Subjects, r.Sources, r.SubjectTransform, r.Republish, r.FirstSeq = nil, nil, nil, nil, 0
	r.Sealed, r.DenyDelete, r.DenyPurge, r.AllowDirect = false, false, false, false
	if r.Retention == InterestRetention {
		r.Retention = LimitsRetention // Consumers come last.
	}
	return &r
}

func (c *StreamConfig) checkEngine(bool) *Error {
	switch v := c.Metadata[MetadataStorage]; {
	case v == "" || v == c.Storage.String():
	case v == StorageRocksDB && c.Storage == FileStorage:
	default:
		return invalid("metadata %s cannot be %q with %s storage", MetadataStorage, v, c.Storage)
	}
	if v := c.Metadata[MetadataReads]; v != "" && v != ReadsStale && v != ReadsLease {
		return invalid("metadata %s cannot be %q", MetadataReads, v)
	}
	if v := c.Metadata[MetadataAcceptMissed]; v != "" {
		if _, err := time.Parse(time.RFC3339, v); err != nil {
			return invalid("metadata %s must be a time such as 2026-01-31T12:00:00Z, not %q", MetadataAcceptMissed, v)
		}
	}
	if v := c.Metadata[MetadataResume]; v != "" && v != ResumeStrict {
		return invalid("metadata %s must be %q or absent, not %q", MetadataResume, ResumeStrict, v)
	}
	return c.checkAudit()
}

// RequiredLevel is the API level that the configuration needs.
func (c *StreamConfig) RequiredLevel() int {
	switch {
	case c.AllowBatchPublish:
		return 4
	case c.AllowMsgCounter, c.AllowAtomicPublish, c.AllowMsgSchedules, c.PersistMode != DefaultPersist:
		return 2
	case c.AllowMsgTTL, c.SubjectDeleteMarkerTTL > 0:
		return 1
	}
	return 0
}

// Stamped returns a copy of c with the server's metadata, for an answer. version is left out of
// listings, where it is empty.
func (c StreamConfig) Stamped(version string, level int) StreamConfig {
	stored, has := c.Metadata[metadataRequiredLevel]
	c.Metadata = Stamp(c.Metadata, c.RequiredLevel(), version, level)
	if has && stored == "" {
		delete(c.Metadata, metadataRequiredLevel)
	}
	return c
}

// KeepUnstamped makes a restored configuration show no required level if its backup has none and it needs none, as on
// nats-server. The empty level that records this ends with the next update, and earlier releases ignore it.
func (c *StreamConfig) KeepUnstamped(backup *StreamConfig) {
	if backup.Metadata[metadataRequiredLevel] != "" || c.RequiredLevel() > 0 {
		return
	}
	if c.Metadata == nil {
		c.Metadata = make(map[string]string)
	}
	c.Metadata[metadataRequiredLevel] = ""
}

// Stamp returns a copy of metadata with the required level and, unless version is empty, the
// version of this server and the level that there is.
func Stamp(metadata map[string]string, required int, version string, level int) map[string]string {
	m := make(map[string]string, len(metadata)+3)
	maps.Copy(m, metadata)
	m[metadataRequiredLevel] = strconv.Itoa(required)
	if version != "" {
		m[serverMetadataPrefix+"ver"] = version
		m[serverMetadataPrefix+"level"] = strconv.Itoa(level)
	}
	return m
}

// WithoutServerMetadata returns metadata less the members that the server owns; nil if none are
// left.
func WithoutServerMetadata(metadata map[string]string) map[string]string {
	m := maps.Clone(metadata)
	maps.DeleteFunc(m, func(k, _ string) bool { return strings.HasPrefix(k, serverMetadataPrefix) })
	if len(m) == 0 {
		return nil
	}
	return m
}
