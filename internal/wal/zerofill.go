package wal

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The unused part of a segment must read as zeros, and its space must be reserved. There are two ways to get that
// (ADR 35), which recovery cannot tell apart:
//
//   - Writing zeros. A later fsync has no metadata to commit, but every byte goes to the disk twice.
//   - Preallocating. Every byte is written once, but each fsync also commits the extents that it has used.
//
// Writing zeros is cheaper for small batches and preallocating for large ones, so the recent batch size decides.
const (
	// largeBatchBytes is the smallest batch size at which preallocating is cheaper than writing zeros. Pipelined
	// writers exceed it, and clients that wait for each small put do not.
	largeBatchBytes = 48 << 10

	// zeroAheadBytes is how much of a preallocated segment the writer zeroes at a time once batches are small again.
	zeroAheadBytes = 256 << 10

	zeroSyncBytes = 1 << 20 // fsync after this many zeros, which bounds the delay of a concurrent batch
	pageBytes     = 4 << 10
)

// batchSize is a moving average of the bytes in a batch. The writer updates it and the allocator reads it.
type batchSize struct{ average atomic.Int64 }

func (b *batchSize) add(bytes int) {
	old := b.average.Load()
	b.average.Store(old + (int64(bytes)-old)/16)
}

// large reports whether the next segment should be preallocated.
func (b *batchSize) large() bool { return b.average.Load() >= largeBatchBytes }

// small reports whether batches have become so small that a preallocated segment should be zeroed. The threshold is a
// quarter of largeBatchBytes, so that a load that hovers near either threshold does not pay for both preallocating and
// zeroing.
func (b *batchSize) small() bool { return b.average.Load() < largeBatchBytes/4 }

// zeroUnit returns how many zeros to write per call; see writeZeros. It is at most half of the average batch.
func (b *batchSize) zeroUnit() int64 {
	unit := int64(pageBytes)
	for 4*unit <= min(b.average.Load(), largeBatchBytes) {
		unit *= 2
	}
	return unit
}

// reserve allocates the disk space of a new segment. If preallocation fails for any reason, it falls back to writing
// zeros, which either succeeds or reports the real cause.
func (s *segment) reserve(batches *batchSize) error {
	if batches.large() && s.f.Preallocate(0, s.size) == nil {
		s.unwrittenFrom = sectorSize
		return nil
	}
	s.unwrittenFrom = s.size
	for at := int64(0); at < s.size; at += zeroSyncBytes {
		if at > 0 {
			if err := s.f.SyncData(); err != nil {
				return err
			}
		}
		if err := writeZeros(s.f, at, min(at+zeroSyncBytes, s.size), batches.zeroUnit()); err != nil {
			return err
		}
	}
	return nil
}

// zeroAhead writes zeros after a batch that ends at batchEnd, if the batch has reached space that is preallocated but
// not zeroed. The batch's fsync also syncs the zeros, so later fsyncs have no metadata to commit.
func (s *segment) zeroAhead(batchEnd int64) error {
	if batchEnd <= s.unwrittenFrom {
		return nil
	}
	s.unwrittenFrom = min((batchEnd+zeroAheadBytes)/pageBytes*pageBytes, int64(s.end())*sectorSize)
	return writeZeros(s.f, batchEnd, s.unwrittenFrom, pageBytes)
}

// writeZeros zeroes [from, to), one unit per write call. The kernel caches the data of one call as one unit, and marks
// the whole unit dirty when any byte of it is written later. With 1 MiB calls, each later 512-byte batch would be
// accounted as 1 MiB written by this process.
func writeZeros(f vfs.File, from, to, unit int64) error {
	zeros := make([]byte, unit)
	for from < to {
		n := min(unit-from%unit, to-from)
		if _, err := f.WriteAt(zeros[:n], from); err != nil {
			return err
		}
		from += n
	}
	return nil
}
