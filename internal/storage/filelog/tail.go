package filelog

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/storage/index"
	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

const (
	chunkBytesMin = 4 << 10
	tailBytes     = 1 << 20  // newest bytes that an engine keeps in memory, written or not
	allTailsBytes = 64 << 20 // the same for all engines of a store together; see tailShare
	unwrittenMax  = 64 << 20 // a commit fails once so much could not be written
	flushBytes    = 64 << 10 // a commit writes once there is so much to write
)

// tailShare is an engine's share of allTailsBytes. Without it, writes to thousands of streams would hold tailBytes each.
type tailShare struct {
	engines *atomic.Int64 // of the store that have a tail
	counted atomic.Bool
}

// bytes returns how much the engine may keep, and counts it among those with a tail.
func (s *tailShare) bytes() int {
	if !s.counted.Load() && !s.counted.Swap(true) {
		s.engines.Add(1)
	}
	return int(s.of(tailBytes, allTailsBytes))
}

// of returns one engine's part of the budget all, which is divided equally among the engines that are being written.
// The result is at most each.
func (s *tailShare) of(each, all int64) int64 { return min(each, all/max(1, s.engines.Load())) }

func (s *tailShare) release() {
	if s.counted.Swap(false) {
		s.engines.Add(-1)
	}
}

// chunk is a stretch of a block in memory. Bytes that a published span covers never change.
type chunk struct {
	block *block
	start uint32 // offset in the block of buf[0]
	buf   []byte // of fixed length

	// loan is set if buf is from bufpool. Such a chunk holds one large record, and only until that is in the file.
	loan *loan
}

// loan keeps a chunk's buffer from being recycled while a reader copies from it.
type loan struct {
	sync.RWMutex
	returned bool
}

// recycle returns a borrowed buffer to its pool. The caller has written the chunk and holds its block's writing lock,
// so no flush reads the buffer again.
func (c *chunk) recycle() {
	if c.loan == nil {
		return
	}
	c.loan.Lock()
	defer c.loan.Unlock()
	if !c.loan.returned {
		c.loan.returned = true
		bufpool.Put(c.buf)
	}
}

// span is the part of a chunk that holds records.
type span struct {
	*chunk
	end uint32 // offset in the block
}

// bytes returns the bytes at an offset in the block, which the span covers, or nil if they are only in the file by now.
func (s *span) bytes(offset, length uint32) []byte {
	at := offset - s.start
	b := s.buf[at : at+length : at+length]
	if s.loan == nil {
		return b
	}
	s.loan.RLock()
	defer s.loan.RUnlock()
	if s.loan.returned {
		return nil
	}
	return bytes.Clone(b)
}

// tail is the end of the log: the newest spans, oldest first, of which the first may be
// in the files already. A published tail never changes; an open change works on a copy.
type tail []span

// find returns the bytes at loc if they are in memory.
func (t tail) find(loc index.Loc) []byte {
	for i := len(t) - 1; i >= 0; i-- {
		s := &t[i]
		if s.block.number == loc.Block && loc.Offset >= s.start && loc.Offset+loc.Len <= s.end {
			return s.bytes(loc.Offset, loc.Len)
		}
	}
	return nil
}

// room returns memory for at most n bytes at offset size of the block, in a new chunk if need be.
// The caller owns the tail and moves the last span's end when it has filled the memory. keep is the size of the tail.
func (t tail) room(b *block, size int64, n, keep int) (tail, []byte) {
	if n >= bufpool.MinBytes {
		c := &chunk{block: b, start: uint32(size), buf: bufpool.Get(n), loan: new(loan)}
		return append(t, span{chunk: c, end: c.start}), c.buf[:0]
	}
	length := chunkBytesMin
	if len(t) > 0 && t[len(t)-1].loan == nil {
		last := &t[len(t)-1]
		used := int(last.end - last.start)
		if last.block == b && used+n <= len(last.buf) {
			return t, last.buf[used:used:len(last.buf)]
		}
		length = min(2*len(last.buf), max(keep/4, chunkBytesMin))
	}
	c := &chunk{block: b, start: uint32(size), buf: make([]byte, max(n, length))}
	return append(t, span{chunk: c, end: c.start}), c.buf[:0]
}

// unwritten is the number of bytes not in the files yet.
func (t tail) unwritten() int64 {
	n := int64(0)
	for i := range t {
		if missing := int64(t[i].end) - max(t[i].block.written.Load(), int64(t[i].start)); missing > 0 {
			n += missing
		}
	}
	return n
}

// trim leaves out the oldest spans that are in the files, as far as there are more bytes than
// keep.
func (t tail) trim(keep int) tail {
	total := 0
	for i := range t {
		total += len(t[i].buf)
	}
	drop := 0
	for drop < len(t)-1 && total > keep && t[drop].block.written.Load() >= int64(t[drop].end) {
		total -= len(t[drop].buf)
		drop++
	}
	return t[drop:]
}
