package api

import (
	"strconv"
	"time"
)

// FeedMode is a value of MetadataRemovals with which an ephemeral push consumer of a bucket asks for the feed: every
// change that the bucket's windows hold, and FeedEvents. The modes differ in the removals that they report. Servers
// without the feed ignore them.
type FeedMode string

// The modes of the feed.
const (
	FeedMarkers   FeedMode = "markers"   // no removals; for sources
	FeedValues    FeedMode = "values"    // the removals that may change a key's value; for views
	FeedRevisions FeedMode = "revisions" // all removals; for mirrors
)

// MetadataFeedSince is a revision. Up to it, a feed delivers only the stored revisions, and reports nothing as missing.
// A copy sets it while it loads the origin's initial state.
const MetadataFeedSince = "cleat.removals.since"

// FeedMode returns the mode of the feed that the consumer asks for, or "".
func (c *ConsumerConfig) FeedMode() FeedMode {
	switch m := FeedMode(c.Metadata[MetadataRemovals]); m {
	case FeedMarkers, FeedValues, FeedRevisions:
		if c.AckPolicy == AckNone && c.DeliverSubject != "" && c.DeliverGroup == "" && c.Durable == "" {
			return m
		}
	}
	return ""
}

// FeedSince returns the value of MetadataFeedSince, or 0.
func (c *ConsumerConfig) FeedSince() uint64 {
	since, _ := strconv.ParseUint(c.Metadata[MetadataFeedSince], 10, 64) // Without it, the feed only reports more.
	return since
}

// FeedEvent is the body of a feed's status message, whose description is RemovalsDescription. An event precedes every
// later revision, and may overtake earlier ones. A resume may repeat removals.
type FeedEvent struct {
	Seq      uint64     `json:"consumer_seq,omitempty"` // an event counts as a delivery, so that its loss is noticed
	Revision uint64     `json:"revision"`               // the bucket's last one
	Current  bool       `json:"current,omitempty"`      // everything up to Revision has been sent
	Start    *FeedStart `json:"start,omitempty"`        // in the first delivery, which confirms the feed

	Keys  []KeyRemoval `json:"keys,omitempty"`
	Rules *OriginRules `json:"rules,omitempty"` // at the start and after a change; see MetadataDeadlines

	// Incomplete means that changes or removals may be missing, so the reader must reload or compare. Gap says more if
	// the missing changes have left the windows.
	Incomplete bool     `json:"incomplete,omitempty"`
	Gap        *FeedGap `json:"gap,omitempty"`
	NewEpoch   bool     `json:"new_epoch,omitempty"` // implies Incomplete
}

// FeedStart lets a reader check that a new feed continues its previous one.
type FeedStart struct {
	From   uint64        `json:"from,omitempty"` // the revision at which it resumes
	Epoch  string        `json:"epoch"`          // the ID of the bucket's History
	Scope  string        `json:"scope"`          // changes if the user may read other keys within the filter
	Uptime time.Duration `json:"uptime"`         // of the replica, whose disk may have been restored before that
}

// FeedGap is a range of revisions of which a feed delivers only those that are still stored.
type FeedGap struct {
	Seqs    SeqSpan `json:"seqs"`
	Deletes bool    `json:"deletes,omitempty"` // keys may have gone for good; otherwise they were only overwritten
}

// KeyRemoval is a revision that has left a bucket without being overwritten.
type KeyRemoval struct {
	Subject string `json:"subject"`
	Seq     uint64 `json:"seq"`
	After   uint64 `json:"after"`            // the bucket's last revision at that moment
	Single  bool   `json:"single,omitempty"` // an older revision of the key remains; otherwise all up to Seq are gone
	Purged  bool   `json:"purged,omitempty"` // the values are erased from the retention window too
}

// MetadataAcceptMissed is the stream metadata with which an operator accepts what a copy has missed up to a time, in
// RFC 3339 form.
const MetadataAcceptMissed = "cleat.accept_missed"

// Missed describes the changes that had left the origin's windows before a mirror or source could copy them. Several
// such gaps are merged.
type Missed struct {
	Seqs    SeqSpan   `json:"seqs"`             // the origin's revisions; after the last one, the copy is exact again
	Time    time.Time `json:"time"`             // when the latest gap was found
	Deletes time.Time `json:"deletes,omitzero"` // likewise, for a gap in which a source may have missed a key's last marker

	// Expired is set if a mirror has ended these revisions by a TTL that its origin had raised meanwhile.
	Expired bool `json:"expired,omitempty"`
}

// Unresolved returns the part of m that still affects a bucket and that its operator has not accepted, or nil. m may be
// nil.
func (m *Missed) Unresolved(c *StreamConfig, now time.Time) *Missed {
	accepted, _ := time.Parse(time.RFC3339, c.Metadata[MetadataAcceptMissed]) // It is valid or absent.
	switch {
	case m == nil, m.Deletes.After(accepted), m.Expired && m.Time.After(accepted):
		return m
	case m.Time.After(accepted) && (c.MaxMsgsPerSubject != 1 || c.Retain() > 0 && now.Sub(m.Time) < c.Retain()):
		return &Missed{Seqs: m.Seqs, Time: m.Time}
	}
	return nil
}
