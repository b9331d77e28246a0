package kv

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

// CheckTouch validates the touch of a key.
func CheckTouch(key string, q *api.TouchRequest) *api.Error {
	return checkRewrite(key, q.TTL, q.Message, api.ErrTouchInvalid)
}

// OfValue reports whether a header belongs to the value, and not only to the write that stored it. A touch keeps such
// headers. A bucket's state machine calls it, so a change to any result needs a new cluster format.
func OfValue(header string) bool {
	return !strings.HasPrefix(header, "Nats-") && !strings.HasPrefix(header, "Cleat-")
}
