package api

import (
	"cmp"
	"time"
)

// IncrementSubject follows Prefix in the subject of an IncrementRequest. The bucket and the key follow it.
const IncrementSubject = "CLEAT.INCR."

// Errors of an increment. None of them changes the key.
var (
	ErrIncrementInvalid  = define(20090, 400, "invalid increment: {reason}")
	ErrNotInteger        = define(20091, 409, "the key's value is not a decimal 64-bit integer")
	ErrIncrementOverflow = define(20092, 409, "the result would overflow a 64-bit integer")
	ErrIncrementOfLock   = define(20093, 409, "the key belongs to a lock")

	ErrIncrementTTL = &Error{Code: 400, ErrCode: ErrInvalidTTL.ErrCode,
		Description: ErrInvalidTTL.Description + ": it must be at least one second (1000000000 nanoseconds)"}

	// ErrIncrementHeld refuses IncrementOptions. A 0.13 server answers ErrInvalidJSON instead.
	ErrIncrementHeld = &Error{Code: 412, ErrCode: ErrRequiredAPILevel.ErrCode,
		Description: "keep_expiry and must_exist need cluster format 19: upgrade all servers and finalize the upgrade"}
)

// IncrementRequest adds to the number in a key. See docs/dev/adr/0097-increment.md.
type IncrementRequest struct {
	Amount  *int64        `json:"amount,omitempty"`  // 1 if it is omitted
	TTL     time.Duration `json:"ttl,omitempty"`     // 0 restarts the key's own TTL
	Message string        `json:"message,omitempty"` // see HeaderMessage
	IncrementOptions

	// Probe asks only whether the request would be authorized and understood. A client cannot find that out with a real
	// increment, because a server that ignores it looks the same as one whose reply is lost.
	Probe bool `json:"probe,omitempty"`
}

// IncrementOptions are the parts of an IncrementRequest that need cluster format 19.
type IncrementOptions struct {
	// KeepExpiry leaves the deadline of an existing key as it is, so that the TTL applies only to a new key.
	KeepExpiry bool `json:"keep_expiry,omitempty"`
	// MustExist refuses a missing, deleted or expired key with ErrNoMessageFound.
	MustExist bool `json:"must_exist,omitempty"`
}

// Any reports whether an option is set.
func (o IncrementOptions) Any() bool { return o != IncrementOptions{} }

// By returns the amount.
func (q *IncrementRequest) By() int64 {
	if q.Amount == nil {
		return 1
	}
	return *q.Amount
}

// IncrementResponse has the key's new value and revision.
type IncrementResponse struct {
	Header
	Value    int64  `json:"value"`
	Revision uint64 `json:"revision"`

	// These are omitted before cluster format 19. A lease may end the key earlier.
	Expiry    Expiry        `json:"expiry,omitempty"`
	Remaining time.Duration `json:"remaining,omitempty"`
}

// Left returns how long the key had left when the increment was applied.
func (r *IncrementResponse) Left() Remaining {
	return Remaining{Expiry: cmp.Or(r.Expiry, ExpiryUnknown), Time: r.Remaining}
}

// CheckRewrite returns invalid, with the reason, if the keys of a bucket cannot be incremented or touched.
func (c *StreamConfig) CheckRewrite(invalid *Error) *Error {
	switch {
	case c.Mirror != nil:
		return invalid.With("the bucket is a mirror; use its origin")
	case c.AllowMsgCounter:
		return invalid.With("the bucket is a counter stream; publish with the header Nats-Incr")
	case c.SubjectTransform != nil: // The sender may have no permission to read the key that it would be stored as.
		return invalid.With("the bucket has a subject transform")
	}
	return nil
}
