package stream

import (
	"bytes"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// messageTTL is the value of a Nats-TTL header.
type messageTTL struct {
	never bool
	after time.Duration // whole seconds, at least one
	at    int64         // a deadline that another stream has decided, in place of after
}

// exactTTL returns the TTL that gives a message this storage.Message.Expires.
func exactTTL(expires int64) messageTTL {
	return messageTTL{never: expires == storage.NeverExpires, at: max(expires, 0)}
}

// parseTTL reads whole seconds, a duration of at least one second, or "never".
func parseTTL(value []byte) (t messageTTL, ok bool) {
	if bytes.EqualFold(value, []byte("never")) {
		return messageTTL{never: true}, true
	}
	text := string(value)
	d, err := time.ParseDuration(text)
	if err != nil {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n > int64(ttlMax/time.Second) {
			return t, false
		}
		d = time.Duration(n) * time.Second
	}
	d = d.Truncate(time.Second)
	return messageTTL{after: d}, d >= time.Second && d <= ttlMax
}

// ValidTTL reports whether a text is a TTL as messages may have it.
func ValidTTL(text string) bool {
	_, ok := parseTTL([]byte(text))
	return ok
}

const ttlMax = api.DurationMax

// parseUint reads an unsigned decimal number without allocating.
func parseUint(b []byte) (n uint64, ok bool) {
	if len(b) == 0 || len(b) > 20 {
		return 0, false
	}
	for _, c := range b {
		if c < '0' || c > '9' {
			return 0, false
		}
		d := uint64(c - '0')
		if n > (1<<64-1-d)/10 {
			return 0, false
		}
		n = n*10 + d
	}
	return n, true
}
