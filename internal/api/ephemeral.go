package api

import (
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/subject"
)

// Metadata keys of ephemeral keys.
const (
	// MetadataEphemeral lists key filters, separated by commas. A matching key is ephemeral: it is deleted after the
	// connection that wrote it is gone.
	MetadataEphemeral = "cleat.ephemeral"
	// MetadataSessionTTL is how long an ephemeral key outlives its connection, as a duration such as "10s".
	MetadataSessionTTL = "cleat.session_ttl"
)

const (
	sessionTTLDefault   = 10 * time.Second
	ephemeralFiltersMax = 64 // Every write is matched against all of them.
)

// EphemeralFilters returns the key filters of MetadataEphemeral.
func (c *StreamConfig) EphemeralFilters() []string {
	return strings.FieldsFunc(c.Metadata[MetadataEphemeral], func(r rune) bool { return r == ',' || r == ' ' })
}

// SessionTTL returns how long an ephemeral key outlives its connection.
func (c *StreamConfig) SessionTTL() time.Duration {
	if ttl, err := time.ParseDuration(c.Metadata[MetadataSessionTTL]); err == nil && ValidLeaseTTL(ttl) {
		return ttl
	}
	return sessionTTLDefault
}

// LeaseObstacle returns why the stream cannot have leases or ephemeral keys, or "".
func (c *StreamConfig) LeaseObstacle() string {
	switch {
	case !strings.HasPrefix(c.Name, "KV_"):
		return "the stream is not a bucket"
	case c.Mirror != nil:
		return "the bucket is a mirror; use its origin"
	case c.AllowMsgCounter:
		return "the bucket holds counters, which cannot be deleted by a marker"
	case c.Retention != LimitsRetention:
		return "the bucket does not have limits retention"
	}
	return ""
}

func (c *StreamConfig) checkEphemeral(bool) *Error {
	filters := c.EphemeralFilters()
	if text := c.Metadata[MetadataSessionTTL]; text != "" {
		if ttl, err := time.ParseDuration(text); err != nil || !ValidLeaseTTL(ttl) {
			return invalid("metadata %s must be whole seconds from 1s to 8760h, such as \"10s\", not %q", MetadataSessionTTL, text)
		}
		if len(filters) == 0 {
			return invalid("metadata %s has no effect without %s", MetadataSessionTTL, MetadataEphemeral)
		}
	}
	switch obstacle := c.LeaseObstacle(); {
	case c.Metadata[MetadataEphemeral] == "":
		return nil
	case obstacle != "":
		return invalid("metadata %s cannot be set: %s", MetadataEphemeral, obstacle)
	case len(filters) == 0 || len(filters) > ephemeralFiltersMax:
		return invalid("metadata %s must list 1 to %d key filters", MetadataEphemeral, ephemeralFiltersMax)
	}
	for _, f := range filters {
		if !subject.Valid(f) {
			return invalid("metadata %s has the invalid key filter %q", MetadataEphemeral, f)
		}
	}
	return nil
}
