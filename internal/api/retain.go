package api

import (
	"math"
	"strconv"
	"strings"
	"time"
)

const (
	// MetadataRetain sets a bucket's retention window: how long past revisions stay readable, such as "24h" or "7d".
	MetadataRetain = "cleat.retain"
	// MetadataRetainBytes limits the total size of the retained revisions. The retention window shrinks to fit it.
	MetadataRetainBytes = "cleat.retain_bytes"
	// MetadataRetainBytesDefault repeats MetadataRetainBytes if a server chose that bound, and may therefore raise it.
	MetadataRetainBytesDefault = "cleat.retain_bytes_default"

	// retainBytesDefault is the default size limit of the retention window, except on rocksdb. Replicas must agree on
	// it, so it cannot change without a new cluster format.
	retainBytesDefault = 1 << 30

	// AgeMax bounds MetadataRetain and MetadataCompactAfter.
	AgeMax = 10 * 365 * 24 * time.Hour

	// ReadAtSubject is the subject prefix of a request that reads a bucket's past state. The stream name and a subject
	// filter follow it, as in a direct get.
	ReadAtSubject = "CLEAT.AT."
)

// Retain returns the length of the retention window, or 0 if there is none or the setting is invalid.
func (c *StreamConfig) Retain() time.Duration { return parseAge(c.Metadata[MetadataRetain]) }

// parseAge parses a setting such as "24h" or "7d". It returns 0 if the text is invalid or out of range.
func parseAge(text string) time.Duration {
	if text == "" {
		return 0
	}
	d, err := time.ParseDuration(text)
	if days, ok := strings.CutSuffix(text, "d"); ok {
		var n uint64
		n, err = strconv.ParseUint(days, 10, 16)
		d = time.Duration(n) * 24 * time.Hour
	}
	if err != nil || d < time.Second || d > AgeMax {
		return 0
	}
	return d
}

// RetainBytes returns the size bound of the retention window.
func (c *StreamConfig) RetainBytes() uint64 {
	if n, err := strconv.ParseUint(c.Metadata[MetadataRetainBytes], 10, 63); err == nil && n > 0 {
		return n
	}
	if c.Engine() == StorageRocksDB {
		return math.MaxInt64
	}
	return retainBytesDefault
}

// RetainBytesChosen reports whether the size bound of the retention window is the one that a server chose. c may be nil.
func (c *StreamConfig) RetainBytesChosen() bool {
	return c != nil && c.Metadata[MetadataRetainBytes] != "" && c.Metadata[MetadataRetainBytes] == c.Metadata[MetadataRetainBytesDefault]
}

func (c *StreamConfig) checkRetain(bool) *Error {
	window, size := c.Metadata[MetadataRetain], c.Metadata[MetadataRetainBytes]
	n, err := strconv.ParseUint(size, 10, 63)
	switch {
	case window == "" && size == "":
	case window == "":
		return invalid("metadata %s requires %s", MetadataRetainBytes, MetadataRetain)
	case c.Retain() == 0:
		return invalid("metadata %s must be a duration from 1s to 3650d, such as 24h, not %q", MetadataRetain, window)
	case size != "" && (err != nil || n == 0):
		return invalid("metadata %s must be a positive number of bytes, not %q", MetadataRetainBytes, size)
	case !strings.HasPrefix(c.Name, "KV_") || c.Retention != LimitsRetention:
		return invalid("metadata %s applies only to key-value buckets", MetadataRetain)
	}
	return nil
}

// ReadAtRequest asks for one page of a bucket's keys as they were at a past moment. The moment is given as a Revision,
// a Time, or a duration (Ago) before the bucket's current time. Requests for later pages repeat the Revision and Time
// of the first response.
type ReadAtRequest struct {
	Revision *uint64       `json:"revision,omitempty"`
	Time     *time.Time    `json:"time,omitempty"`
	Ago      time.Duration `json:"ago,omitempty"`
	After    string        `json:"after,omitempty"` // the Next of the previous page
	NoValues bool          `json:"no_values,omitempty"`

	// MaxBytes lowers the size of a reply below RangeBytesDefault. Its first entry is returned regardless. Servers before 0.12
	// refuse it.
	MaxBytes int `json:"max_bytes,omitempty"`

	// Before selects the state just before this revision, or before its whole transaction.
	Before uint64 `json:"before,omitempty"`

	// Changes asks for every revision that the bucket or its retention window holds, instead of one state. Time or Ago
	// then excludes the revisions that were stored earlier.
	Changes *RevisionRange `json:"changes,omitempty"`
	// Last limits Changes to this many of the newest, which are listed newest first. It needs no retention window.
	Last int `json:"last,omitempty"`
}

// PageBytes returns the size that the reply must keep to.
func (r *ReadAtRequest) PageBytes() int {
	if r.MaxBytes <= 0 {
		return RangeBytesDefault
	}
	return min(r.MaxBytes, RangeBytesDefault)
}

// RevisionRange is an inclusive range of revisions. A To of 0 stands for the newest.
type RevisionRange struct {
	From uint64 `json:"from"`
	To   uint64 `json:"to,omitempty"`
}

// String returns "3-7", or "3" for one revision.
func (r RevisionRange) String() string {
	if r.From == r.To {
		return strconv.FormatUint(r.From, 10)
	}
	return strconv.FormatUint(r.From, 10) + "-" + strconv.FormatUint(r.To, 10)
}

// ReadAtResponse is one page, in byte order of keys, or of changes in revision order.
type ReadAtResponse struct {
	Header
	Revision uint64      `json:"revision"`
	Time     *time.Time  `json:"time,omitempty"` // absent if the request named only a revision
	Entries  []PastEntry `json:"entries"`
	Next     string      `json:"next,omitempty"` // absent on the last page

	// Transaction wrote Revision. Only the first page of a past state has it.
	Transaction *Transaction `json:"transaction,omitempty"`

	// Remaining answers a request for Changes with the range of the next page. After the last page, From exceeds To.
	Remaining *RevisionRange `json:"remaining,omitempty"`
	// Missing answers a request for Changes with the ranges of this page in which changes may be missing, oldest first.
	// Each lies between two entries, or at an end.
	Missing []RevisionRange `json:"missing,omitzero"`

	// OldestRevision is the oldest revision that can still be read in the retention window. If the window is empty, it
	// is higher than any revision written so far.
	OldestRevision uint64    `json:"oldest_revision"`
	OldestTime     time.Time `json:"oldest_time"`
}

// PastEntry is the newest entry that a key had at a past revision or time. It may be a delete marker.
type PastEntry struct {
	Key      string    `json:"key"`
	Revision uint64    `json:"revision"`
	Created  time.Time `json:"created"`
	Value    []byte    `json:"value,omitempty"`

	Deleted bool          `json:"deleted,omitempty"` // the entry is a delete marker
	Leased  bool          `json:"leased,omitempty"`  // it belongs to a lease, a session or a lock
	Erased  bool          `json:"erased,omitempty"`  // a purge has erased the value
	Expired bool          `json:"expired,omitempty"` // its own TTL, or the bucket's current one, has ended
	TTL     time.Duration `json:"ttl,omitempty"`     // remaining per-key TTL; -1: it never expires

	// Only a list of changes has these fields.
	Purge      bool    `json:"purge,omitempty"`  // the delete marker is that of a purge or an expiry
	Expiry     bool    `json:"expiry,omitempty"` // it is that of an expiry
	Writer     *Writer `json:"writer,omitempty"`
	Message    string  `json:"message,omitempty"`
	WrittenTTL string  `json:"written_ttl,omitempty"` // the Nats-TTL header

	Transaction RevisionRange `json:"transaction,omitzero"` // see BatchRange
}

// Age replaces the TTL with which the entry was written by what remains of it now, and sets Expired. maxAge is the
// bucket's current TTL. An earlier one does not count, so that a rollback can undo a wrong TTL.
func (e *PastEntry) Age(maxAge time.Duration, now time.Time) {
	life := e.TTL
	if maxAge > 0 && (life == 0 || maxAge < life) {
		life = maxAge
	}
	left := life - now.Sub(e.Created)
	e.Expired = life > 0 && left <= 0
	if e.TTL > 0 {
		e.TTL = max(left, 0)
	}
}

// Errors of point-in-time reads.
var (
	ErrNotRetained       = &Error{Code: 400, ErrCode: 20030, Description: "the bucket has no retention window"}
	ErrMomentUnavailable = &Error{Code: 404, ErrCode: 20031, Description: "{err}"}
)

// LeaseHeaders mark a value as owned by a lease, a session or a lock. Such a value lives only as long as its owner.
var LeaseHeaders = []string{HeaderLease, HeaderSession, "Cleat-Lock"}
