package adopt

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/cli"
)

// memoryOverheadMax is how many more bytes cleat counts for a message than nats-server's memory storage does. Both count
// file storage alike. A stream that fits its size limit on the old server can therefore exceed it in cleat.
const memoryOverheadMax = 18

// maxBytes returns the size limit, or 0 if there is none.
func (c config) maxBytes() uint64 {
	var limit int64
	c.get("max_bytes", &limit)
	return uint64(max(limit, 0))
}

func (c config) exceededBy(bytes uint64) bool { return c.maxBytes() > 0 && bytes > c.maxBytes() }

// evictsAt reports whether the stream would remove messages if it had the given size.
func (c config) evictsAt(bytes uint64) bool {
	var discard string
	c.get("discard", &discard)
	return c.exceededBy(bytes) && discard != "new"
}

// copyBytesMax bounds the size that the old stream's messages have in cleat.
func (s *Status) copyBytesMax() uint64 {
	var storage string
	s.Config.get("storage", &storage)
	if storage != "memory" {
		return s.Old.Bytes
	}
	return s.Old.Bytes + memoryOverheadMax*s.Old.Msgs
}

// sizeNote says what happens to the stream if it has the given size in cleat. It is empty if that fits the limit.
func (c config) sizeNote(bytes uint64) string {
	if !c.exceededBy(bytes) {
		return ""
	}
	result := "it refuses writes until you raise the limit"
	if c.evictsAt(bytes) {
		result = "the limit is raised to fit, and lowering it again removes the oldest messages"
	}
	return fmt.Sprintf("in cleat it takes up to %s bytes, more than its size limit of %s, so %s",
		cli.Comma(bytes), cli.Comma(c.maxBytes()), result)
}
