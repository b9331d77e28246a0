package api

import (
	"cmp"
	"time"
)

// MetadataDeadlines set to "true" makes a consumer deliver each message with its exact deadline; see
// header.WithDeadline. A feed then also reports the bucket's OriginRules. Servers before 0.10 ignore it.
const MetadataDeadlines = "cleat.deadlines"

// WantsDeadlines reports whether the consumer has MetadataDeadlines.
func (c *ConsumerConfig) WantsDeadlines() bool { return c.Metadata[MetadataDeadlines] == "true" }

// HeaderMove marks the put that moves a key of a promoted mirror from its origin's name to its own. Its value is the
// key's revision under the origin's name. It is not stored.
const HeaderMove = "Cleat-Move"

// OriginRules are the settings by which a bucket ends its keys. Its copies follow them.
type OriginRules struct {
	KeyEndFrom uint64        `json:"key_end_from,omitempty"` // see StreamInfo.KeyEndFrom
	KeyTTLs    bool          `json:"key_ttls,omitempty"`
	KeepTTL    bool          `json:"keep_ttl,omitempty"`
	MarkerTTL  time.Duration `json:"marker_ttl,omitempty"`
	MaxAge     time.Duration `json:"max_age,omitempty"`
	History    int64         `json:"history,omitempty"`
}

// Shorter returns the shorter of the origin's TTL and a mirror's own. 0 stands for none.
func (r OriginRules) Shorter(own time.Duration) time.Duration {
	return min(cmp.Or(own, r.MaxAge), cmp.Or(r.MaxAge, own))
}

// RulesOf returns the rules that a configuration shows.
func RulesOf(c *StreamConfig) OriginRules {
	r := OriginRules{KeyTTLs: c.AllowMsgTTL, KeepTTL: c.KeepsTTL(), MarkerTTL: c.SubjectDeleteMarkerTTL, MaxAge: c.MaxAge, History: c.MaxMsgsPerSubject}
	if r.MarkerTTL > 0 || r.History == 1 {
		r.KeyEndFrom = 1 // No older revision has ever outlived the newest one.
	}
	return r
}

// Skipped describes the keys whose current value a mirror or source lacks, because it exceeds the copy's size limits. It
// names no key, because not every user who sees it may read the bucket.
type Skipped struct {
	Keys     int       `json:"keys"`
	More     bool      `json:"more,omitempty"` // there were too many to count
	Revision uint64    `json:"revision"`       // of the latest such value, in the origin
	Time     time.Time `json:"time"`           // when it was skipped
}

// LastMirrored returns the last revision that a promoted mirror has copied, or 0 if the stream never was a mirror. h may
// be nil.
func (h *History) LastMirrored() (revision uint64) {
	if h == nil {
		return 0
	}
	for _, epoch := range h.Line() {
		if epoch.Cause == CausePromote {
			revision = max(revision, epoch.Branch)
		}
	}
	return revision
}

// CopyWouldTakeReserved is part of the error of a mirror or source that has paused above its max_bytes.
const CopyWouldTakeReserved = "the remaining space is reserved for other buckets"
