package changelog

// A mirror copies what its origin still stores, so revisions that the origin superseded first never reach its log. The log
// remembers the newest such hole, which is enough to tell a watcher at any position that it has missed something.

// TrackHoles makes the log treat a jump in the revisions as missing changes. Any goroutine may call it.
func (l *Log) TrackHoles() { l.tracksHoles.Store(true) }

// Hole returns the newest revision that is missing between two appended ones, or 0.
func (l *Log) Hole() uint64 { return l.hole }

// noteHole must be called before a revision is appended.
func (l *Log) noteHole(seq uint64) {
	if seq > l.last+1 && l.tracksHoles.Load() {
		l.hole = seq - 1
	}
}
