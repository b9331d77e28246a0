package api

import "time"

// TouchSubject follows Prefix in the subject of a TouchRequest. The bucket and the key follow it.
const TouchSubject = "CLEAT.TOUCH."

// ErrTouchInvalid refuses a touch. A missing key gets ErrNoMessageFound, and a lock ErrIncrementOfLock. No error changes the key.
var ErrTouchInvalid = define(20094, 400, "invalid touch: {reason}")

// TouchRequest restarts the TTL of a key. A successful reply is that of a direct get. It has HeaderRemaining unless the
// key has no TTL, and was therefore only read. See docs/dev/adr/0097-increment.md.
type TouchRequest struct {
	TTL     time.Duration `json:"ttl,omitempty"`      // 0 restarts the key's own TTL
	NoValue bool          `json:"no_value,omitempty"` // the reply has only headers
	Message string        `json:"message,omitempty"`  // see HeaderMessage

	Probe bool `json:"probe,omitempty"` // see IncrementRequest.Probe
}
