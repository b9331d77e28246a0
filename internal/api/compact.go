package api

import (
	"strings"
	"time"
)

const (
	// MetadataCompactAfter makes the server remove a deleted key's marker and history once the marker has this age.
	MetadataCompactAfter = "cleat.compact_after"

	// CompactSubject is the subject prefix of a CompactRequest. The stream name and a subject filter follow it.
	CompactSubject = "CLEAT.COMPACT."

	// CompactAge is how long a requested compaction keeps markers, so that disconnected watchers still see them. The
	// official clients use the same age.
	CompactAge = 30 * time.Minute
)

// ErrPurgeLive refuses the stream purge with which a client's compaction would erase a key that was created again.
var ErrPurgeLive = &Error{Code: 400, ErrCode: ErrStreamPurge.ErrCode,
	Description: "the key has a live value and the bucket has " + MetadataCompactAfter + "; to remove the key, use kv purge"}

// CompactAfter returns the age at which the server removes delete markers, or 0 if it keeps them.
func (c *StreamConfig) CompactAfter() time.Duration {
	return parseAge(c.Metadata[MetadataCompactAfter])
}

func (c *StreamConfig) checkCompactAfter(bool) *Error {
	switch age := c.Metadata[MetadataCompactAfter]; {
	case age == "":
	case c.CompactAfter() == 0:
		return invalid("metadata %s must be a duration from 1s to 3650d, such as 24h, not %q", MetadataCompactAfter, age)
	case !strings.HasPrefix(c.Name, "KV_") || c.Retention != LimitsRetention:
		return invalid("metadata %s applies only to key-value buckets", MetadataCompactAfter)
	case c.DenyPurge && !c.Sealed: // Sealing sets DenyPurge, and must remain possible.
		return invalid("metadata %s cannot be combined with deny_purge", MetadataCompactAfter)
	}
	return nil
}

// CompactRequest asks for one batch of a compaction, which removes the history of deleted keys, and their markers if
// those are older than CompactAge.
type CompactRequest struct {
	Markers RevisionRange `json:"markers"` // the Remaining of the previous batch; zero for the first
}

// CompactResponse is the result of one batch. After the last one, Remaining.From exceeds Remaining.To.
type CompactResponse struct {
	Header
	Removed   uint64        `json:"removed"` // revisions, including markers
	Remaining RevisionRange `json:"remaining"`
}

// KeyCounts divides a bucket's keys by their newest revision.
type KeyCounts struct {
	Live    uint64 `json:"live"`
	Markers uint64 `json:"markers"`
}
