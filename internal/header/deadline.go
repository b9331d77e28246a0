package header

import (
	"bytes"
	"slices"
	"strconv"
	"time"
)

// ExactDeadline carries a message's own deadline to a copy, if its TTL header implies another one. It is never stored.
const ExactDeadline = "Cleat-Deadline"

// Deadline returns the deadline that a block's TTL header implies for a message that was stored at the given time, in
// Unix nanoseconds. It returns 0 for no TTL, and -1 for "never".
func Deadline(block []byte, stored int64) int64 {
	ttl := ParseTTL(string(Get(block, TTL)))
	if ttl < 0 {
		return -1
	}
	at := stored + int64(ttl.Truncate(time.Second))
	if at <= stored {
		return 0
	}
	return at
}

// WithDeadline returns a block from which CutDeadline recovers the given block and deadline. That is usually the block
// itself. A writer's own ExactDeadline header is preceded by the true one, so it has no effect.
func WithDeadline(block []byte, stored, deadline int64) []byte {
	if !bytes.Contains(block, []byte(ExactDeadline)) && Deadline(block, stored) == deadline {
		return block
	}
	return Prepend(Canonical(block), ExactDeadline, strconv.FormatInt(deadline, 10))
}

// CutDeadline reverses WithDeadline.
func CutDeadline(block []byte, stored int64) (rest []byte, deadline int64) {
	line, rest := CutLeading(block, ExactDeadline)
	if line == nil {
		return block, Deadline(block, stored)
	}
	deadline, err := strconv.ParseInt(string(bytes.TrimSpace(line[len(ExactDeadline+":"):])), 10, 64)
	switch {
	case err != nil || deadline < -1:
		return block, Deadline(block, stored)
	case len(rest) <= len(End):
		return nil, deadline
	}
	return slices.Concat([]byte(Line), rest), deadline
}
