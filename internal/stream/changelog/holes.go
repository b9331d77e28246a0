package changelog

// A mirror copies only the messages that its origin still stores, so a revision that was superseded before it was
// copied leaves a hole in the mirror's change log. The log remembers only the newest hole, which is enough to tell
// whether a watcher at any position has missed a change.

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
