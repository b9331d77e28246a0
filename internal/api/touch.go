package api

import "time"

// TouchSubject follows Prefix in the subject of a TouchRequest. The bucket and the key follow it.
const TouchSubject = "CLEAT.TOUCH."

// Errors of a touch. None of them changes the key. A missing key gets ErrNoMessageFound, and a lock ErrIncrementOfLock.
var (
	ErrTouchInvalid = define(20094, 400, "invalid touch: {reason}")

	// ErrTouchHeld has the code on which clients fall back to standard requests.
	ErrTouchHeld = &Error{Code: 412, ErrCode: ErrRequiredAPILevel.ErrCode,
		Description: "a touch needs cluster format 18: upgrade all servers and finalize the upgrade"}
)

// TouchRequest restarts the TTL of a key. A successful reply is that of a direct get. It has HeaderRemaining unless the
// key has no TTL, and was therefore only read. See docs/dev/adr/0097-increment.md.
type TouchRequest struct {
	TTL     time.Duration `json:"ttl,omitempty"`      // 0 restarts the key's own TTL
	NoValue bool          `json:"no_value,omitempty"` // the reply has only headers
	Message string        `json:"message,omitempty"`  // see HeaderMessage

	Probe bool `json:"probe,omitempty"` // see IncrementRequest.Probe
}
