package lsm

import (
	"bytes"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatkv/cleat/internal/storage"
)

const (
	// An engine's bulk records get their own tables if they fill 1/bulkShare of a memtable. This bounds the number of
	// tables per flush, however many engines there are.
	bulkShare = 32
	// bulkFlushes is the number of flushes for which that decision holds, so that it also covers their compactions.
	bulkFlushes = 8
)

// bulkSpans decides which engines have their bulk records (see storage.AuxBulk) in separate tables. A table that had
// the newest bulk records and any lower key would overlap all older ones, and every compaction would rewrite them.
// Table boundaries affect only performance, so nothing here is saved.
type bulkSpans struct {
	bytesMin int64

	mu struct {
		sync.Mutex
		flushes uint64
		written map[keyed]int64  // since the last flush
		until   map[keyed]uint64 // the value of flushes at which an engine's span ends
	}
}

func newBulkSpans(memTableBytes uint64) *bulkSpans {
	s := &bulkSpans{bytesMin: int64(memTableBytes / bulkShare)}
	s.mu.written, s.mu.until = make(map[keyed]int64), make(map[keyed]uint64)
	return s
}

// wrote counts bytes of bulk records that an engine has committed.
func (s *bulkSpans) wrote(k keyed, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.written[k] += n
	if s.mu.written[k] >= s.bytesMin {
		s.mu.until[k] = s.mu.flushes + bulkFlushes
	}
}

// flushed starts a new count.
func (s *bulkSpans) flushed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.flushes++
	clear(s.mu.written)
	for k, until := range s.mu.until { // order: a set
		if until <= s.mu.flushes {
			delete(s.mu.until, k)
		}
	}
}

// policy is a pebble.SpanPolicyFunc. It ends a table at the next start or end of an engine's bulk records.
func (s *bulkSpans) policy(start []byte) (p pebble.SpanPolicy, end []byte, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for k := range s.mu.until { // order: the lowest boundary wins
		lower := k.text(kindAux, storage.AuxBulk)
		if bytes.HasPrefix(start, lower) {
			return pebble.SpanPolicy{PreferFastCompression: true}, after(lower), nil
		}
		if bytes.Compare(start, lower) < 0 && (end == nil || bytes.Compare(lower, end) < 0) {
			end = lower
		}
	}
	return p, end, nil
}
