package api

import (
	"strconv"
	"time"
)

// Headers that report how long a key has left. The HTTP API uses the same ones.
const (
	// HeaderExpiry, on a get of a key's latest entry, asks for the remaining time. In the reply it has the Expiry.
	HeaderExpiry = "Cleat-Expiry"
	// HeaderRemaining has the remaining seconds, if the Expiry has a deadline.
	HeaderRemaining = "Cleat-Remaining"
)

// Expiry names what ends a key first.
type Expiry string

// The expiries. They are part of the protocol, the HTTP API and the commands' JSON.
const (
	ExpiryUnknown   Expiry = "unknown"
	ExpiryNever     Expiry = "never"
	ExpiryKeyTTL    Expiry = "key_ttl"
	ExpiryBucketTTL Expiry = "bucket_ttl"
	ExpiryLease     Expiry = "lease"
	ExpirySession   Expiry = "session"
)

// Remaining is how long a key has left, unless it is written again or its lease is renewed.
type Remaining struct {
	Expiry Expiry
	Time   time.Duration // meaningful only if HasDeadline
}

// HasDeadline reports whether the key is known to expire.
func (r Remaining) HasDeadline() bool { return r.Expiry != ExpiryUnknown && r.Expiry != ExpiryNever }

// SetHeaders calls set with each header of the reply.
func (r Remaining) SetHeaders(set func(name, value string)) {
	set(HeaderExpiry, string(r.Expiry))
	if r.HasDeadline() {
		set(HeaderRemaining, strconv.FormatFloat(r.Time.Seconds(), 'f', 3, 64))
	}
}

// ParseRemaining is the inverse of SetHeaders. Anything that it cannot read is unknown.
func ParseRemaining(expiry, seconds string) Remaining {
	switch e := Expiry(expiry); e {
	case ExpiryNever:
		return Remaining{Expiry: e}
	case ExpiryKeyTTL, ExpiryBucketTTL, ExpiryLease, ExpirySession:
		if left, err := time.ParseDuration(seconds + "s"); err == nil && left >= 0 {
			return Remaining{e, left}
		}
	}
	return Remaining{Expiry: ExpiryUnknown}
}
