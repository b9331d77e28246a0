package filelog

import (
	"slices"

	"github.com/cleatkv/cleat/internal/storage/index"
)

// The bounds on the memory of an engine's recent records.
const (
	recentBytesMax = 16 << 20
	allRecentBytes = 32 << 20 // shared by all engines of a store that are being written

	// recentPerLive limits the cache to this multiple of the size of the engine's live messages. Under uniform
	// overwrites, only 5% of the messages survive that many further writes, so a larger cache would hold mostly garbage.
	recentPerLive = 3
)

// recent keeps records in memory after they have left the tail, for an engine whose changes read the messages that
// they remove (see storage.Exchanger). Reading them from the files would be the largest cost of a retention window.
// Engine.change guards it.
type recent struct {
	limit int64 // 0 while the cache is off
	bytes int64
	idle  bool     // rest was called since the last commit
	queue []*block // has a block once for each of its extents, oldest first
}

// extent is a run of complete records of a block. Its bytes never change.
type extent struct {
	start uint32
	buf   []byte
}

func (x *extent) end() uint32 { return x.start + uint32(len(x.buf)) }

// add keeps the records at an offset of a block, and evicts the oldest ones to stay within the limit.
func (r *recent) add(b *block, start uint32, buf []byte) {
	if n := len(b.recent); r.limit == 0 || n > 0 && start < b.recent[n-1].end() {
		return // A discarded transaction may have added the same records.
	}
	b.recent = append(b.recent, extent{start, buf})
	r.queue = append(r.queue, b)
	for r.bytes += int64(cap(buf)); r.bytes > r.limit; r.queue = r.queue[1:] {
		oldest := r.queue[0]
		r.bytes -= int64(cap(oldest.recent[0].buf))
		oldest.recent[0] = extent{}
		oldest.recent = oldest.recent[1:]
	}
}

// addSpans keeps the spans that leave the tail, except for those with a borrowed buffer.
func (r *recent) addSpans(spans []span) {
	for _, s := range spans {
		if s.loan == nil && s.end > s.start {
			r.add(s.block, s.start, s.buf[:s.end-s.start])
		}
	}
}

// rest is called when an idle engine gives up its tail. Only the second call in a row empties the cache, because a busy
// engine may pause for the duration of one checkpoint.
func (r *recent) rest(t tail) {
	if r.idle {
		r.reset()
		return
	}
	r.addSpans(t)
	r.idle = true
}

// drop evicts the records of a block.
func (r *recent) drop(b *block) {
	for _, x := range b.recent {
		r.bytes -= int64(cap(x.buf))
	}
	b.recent = nil
	r.queue = slices.DeleteFunc(r.queue, func(other *block) bool { return other == b })
}

// reset evicts everything and turns the cache off.
func (r *recent) reset() {
	for _, b := range r.queue {
		b.recent = nil
	}
	*r = recent{}
}

// findRecent returns the record at loc if it is among the block's recent ones. Engine.change is held.
func (b *block) findRecent(loc index.Loc) []byte {
	i, _ := slices.BinarySearchFunc(b.recent, loc.Offset, func(x extent, offset uint32) int {
		if x.end() <= offset {
			return -1
		}
		return 1
	})
	if i == len(b.recent) || loc.Offset < b.recent[i].start || loc.Offset+loc.Len > b.recent[i].end() {
		return nil
	}
	at := loc.Offset - b.recent[i].start
	return b.recent[i].buf[at : at+loc.Len : at+loc.Len]
}
