package changelog

import (
	"slices"

	"github.com/cleatkv/cleat/internal/storage"
)

// Freeze returns a read-only view of the log as it is now, which can be read without the stream's lock. The caller
// holds that lock. The view keeps evicted chunks in memory, so it must be short-lived.
//
// The view shares its entries with the log. Only their atomic fields change under its readers, and those
// values show whether they were set after the view was taken.
func (l *Log) Freeze() *Log {
	v := &Log{budget: l.budget, live: l, last: l.last, hole: l.hole, gapFrom: l.gapFrom, cut: l.cut, withdrawals: l.withdrawals}
	v.removals, v.expiries = l.removals, l.expiries
	v.orphanChanges.Store(l.orphanChanges.Load()) // Before the chunks, because an eviction drops their orphans last.
	chunks := slices.Clone(*l.chunks.Load())
	if n := len(chunks); n > 0 {
		tail := chunks[n-1]
		chunks[n-1] = &chunk{from: tail.from, entries: tail.entries, data: tail.data, value: tail.value}
	}
	v.chunks.Store(&chunks)
	return v
}

// FrozenReader is a frozen state of a stream that includes its change log.
type FrozenReader interface {
	// ChangeLog returns the result of Log.Freeze, or nil if the stream has no log.
	ChangeLog() *Log
}

// At returns the state of the log that belongs to r: its frozen view if r is a FrozenReader, and otherwise l. l may be
// nil.
func (l *Log) At(r storage.Reader) *Log {
	if f, ok := r.(FrozenReader); ok && l != nil {
		return f.ChangeLog()
	}
	return l
}

// readable reports whether a watcher may receive an entry.
func (l *Log) readable(s *Selector, e *entry) bool {
	// The counter may wrap around, but not within the lifetime of an entry.
	if n := e.withdrawn.Load(); n != 0 && int32(n-l.withdrawals) <= 0 {
		return false
	}
	if s.omits(e.seq, e.expiry.Load()) {
		return false
	}
	purgedBy := e.purgedBy.Load()
	return e.marker || purgedBy > l.last || s.sawPurged(purgedBy)
}
