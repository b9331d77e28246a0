package cluster

import (
	"time"

	"github.com/cleatkv/cleat/internal/storage"
)

// Compaction copies the live messages of a block. In a bucket that is being overwritten, most of them would soon be
// replaced anyway, so waiting saves most of that work (ADR 35). A stream may keep garbage up to all of these limits.
const (
	slackPerLive    = 4  // times its live bytes; under uniform overwrites, under 1% of a block outlives that
	slackPerWritten = 40 // times the bytes written in one maintenance round, so that an idle stream keeps none

	// All streams of a server together.
	slackBytesMax  = 128 << 20
	slackDiskShare = 64
)

// compactionSlack tracks the garbage that busy streams keep in one maintenance round. The maintenance loop owns it.
type compactionSlack struct {
	round time.Time
	used  int64
}

// postpone reports whether an engine may skip compaction in the round that began at now. diskBytes is 0 if unknown.
func (s *compactionSlack) postpone(e storage.Engine, written, diskBytes int64, now time.Time) bool {
	c, ok := e.(storage.Compactor)
	if !ok || written == 0 {
		return false
	}
	if !now.Equal(s.round) {
		*s = compactionSlack{round: now}
	}
	all := int64(slackBytesMax)
	if diskBytes > 0 {
		all = min(all, diskBytes/slackDiskShare)
	}
	garbage, live := c.Garbage()
	if garbage <= live/2 || garbage > min(slackPerLive*live, slackPerWritten*written, all-s.used) {
		return false // With little garbage, Compact has little to copy, and it also merges small blocks.
	}
	s.used += garbage
	return true
}
