package kv

import (
	"bytes"
	"fmt"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// ParseCounter reads the value of a counter: a decimal 64-bit integer, which may be surrounded by white space. A
// bucket's state machine calls it, so a change to any result needs a new cluster format.
func ParseCounter(value []byte) (n int64, ok bool) {
	n, err := strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 64)
	return n, err == nil
}

// AddCounter returns n+amount, and false if that overflows.
func AddCounter(n, amount int64) (sum int64, ok bool) {
	return n + amount, (n+amount < n) == (amount < 0)
}

// CheckIncrement validates the increment of a key.
func CheckIncrement(key string, q *api.IncrementRequest) *api.Error {
	return checkRewrite(key, q.TTL, q.Message, api.ErrIncrementInvalid)
}

// checkRewrite validates what an increment and a touch have in common.
func checkRewrite(key string, ttl time.Duration, message string, invalid *api.Error) *api.Error {
	_, ofLock := LockOf(key)
	switch {
	case !ValidKey(key):
		return invalid.With("the key is invalid")
	case ofLock:
		return api.ErrIncrementOfLock
	case ttl != 0 && ttl < time.Second:
		return api.ErrIncrementTTL
	case !api.ValidMessage(message):
		return invalid.With(fmt.Sprintf("the message must be one line of at most %d bytes", api.MessageBytesMax))
	}
	return nil
}
