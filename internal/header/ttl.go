package header

import (
	"strconv"
	"strings"
	"time"
)

// ParseTTL reads the TTL header of a stored message. It returns -1 for "never", and 0 for an empty or invalid value,
// which the server ignores in a copied message.
func ParseTTL(text string) time.Duration {
	if text = strings.TrimSpace(text); text == "" {
		return 0
	}
	if strings.EqualFold(text, "never") {
		return -1
	}
	ttl, err := time.ParseDuration(text)
	if err != nil {
		seconds, _ := strconv.ParseInt(text, 10, 64)
		ttl = time.Duration(seconds) * time.Second
	}
	return max(ttl, 0)
}
