package stream

import (
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// Rules gives a backup the state machine's decisions about which messages a stream keeps (ADR 32).
type Rules struct{ set settings }

// NewRules returns the rules of a configuration.
func NewRules(c *api.StreamConfig) *Rules { return &Rules{settings{Configure: Configure{Config: *c}}} }

// ExpiresAt is Stream.ExpiresAt for a message with that Time and Expires.
func (r *Rules) ExpiresAt(stored, expires int64) int64 {
	return r.set.expiresAt(&storage.Message{Time: stored, Expires: expires})
}

// Rollup reports whether a message with that header replaces the earlier ones of its subject, or all of them.
func (r *Rules) Rollup(block []byte) (subject, all bool) {
	value := header.Get(block, header.Rollup)
	if len(value) == 0 {
		return false, false
	}
	p := publish{parsed: &header.Parsed{Rollup: value}}
	_ = p.parseRollup(r.set.Config.AllowRollup) // In a copied message, an invalid rollup has no effect.
	return p.rollup == rollupSubject, p.rollup == rollupAll
}

// Evicts reports whether a stream of that size removes its oldest message.
func (r *Rules) Evicts(messages, bytes uint64) bool { return r.set.evicts(messages, bytes) }

func (set *settings) evicts(messages, bytes uint64) bool {
	c := &set.Config
	return c.Discard == api.DiscardOld && (c.MaxMsgs > 0 && messages > uint64(c.MaxMsgs) || c.MaxBytes > 0 && bytes > uint64(c.MaxBytes))
}

// MarkerBytes returns the size of the marker that a message may have left by a time, or 0.
func (r *Rules) MarkerBytes(m *storage.Message, now int64) uint64 {
	ttl := r.set.Config.SubjectDeleteMarkerTTL
	if at := r.set.expiresAt(m); ttl <= 0 || at == 0 || at > now || !needsMarker(m.Header) {
		return 0
	}
	return storage.RecordSize(len(m.Subject), len(expiryMarkerHeader(ttl)), 0)
}

// Ending says what becomes of a key's older revisions when its newest one expires.
type Ending uint8

// The values of Ending.
const (
	KeepsOlder   Ending = iota // the previous revision is the key's value again
	LeavesMarker               // they go when the marker is written, unless a put comes first
	EndsKey                    // they go at the deadline
)

// Ending returns the effect of a message's expiry. from and sources are those of api.Lineage.
func (r *Rules) Ending(m *storage.Message, from uint64, sources map[string]uint64) Ending {
	inOrigin := func(source string) (from uint64, known bool) {
		from, known = sources[source]
		return from, known
	}
	switch {
	case keyEndCovers(m, from, inOrigin):
		return EndsKey
	case r.set.Config.SubjectDeleteMarkerTTL > 0 && needsMarker(m.Header):
		return LeavesMarker
	}
	return KeepsOlder
}

// sourceKeyEnds returns api.Lineage.SourceKeyEnds.
func sourceKeyEnds(r storage.Reader) map[string]uint64 {
	all := map[string]uint64{}
	r.AuxRange(auxOrigin, func(key string, _ []byte) bool {
		all[strings.Clone(key[len(auxOrigin):])] = 0
		return true
	})
	for key := range all { // order: each is independent
		o, _ := originOf(r, key)
		all[key] = o.Rules.KeyEndFrom
	}
	return all
}

// DerivedDeadline returns the Expires that a stored message has, if the stream had this configuration when it stored the
// message. Backups record only the deadlines that differ from it, so its results must never change.
func DerivedDeadline(c *api.StreamConfig, m *storage.Message) int64 {
	value := header.Get(m.Header, header.TTL)
	if len(value) == 0 || !c.AllowMsgTTL {
		return 0
	}
	ttl, ok := parseTTL(value)
	switch marker := c.SubjectDeleteMarkerTTL; {
	case !ok:
		return 0
	case ttl.never:
		return storage.NeverExpires
	case ttl.after != marker.Truncate(time.Second):
	case c.MaxMsgsPerSubject != 1, header.Has(m.Header, header.MarkerReason) && !header.Has(m.Header, header.StreamSource):
		ttl.after = marker // Markers, and TTLs that were extended to theirs, keep its fraction of a second.
	}
	return m.Time + int64(ttl.after)
}

// SourcedUsage returns what a message adds to the Usage of a bucket that has sources.
func SourcedUsage(c *api.StreamConfig, m *storage.Message) Usage { return new(allowance).weigh(c, m) }
