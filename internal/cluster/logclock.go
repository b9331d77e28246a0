package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream"
)

// Log time is the time of a stream's commands and expiry (ADR 23). It equals the cluster's wall time, except that it
// never goes back: after a wall clock was ahead and is corrected, log time continues with an offset. The offset is
// replicated (stream.LogTime), so a TTL lasts equally long across failovers and restarts.
const (
	// offsetError is how far the offset may be from the recorded one before it is recorded again.
	offsetError = 250 * time.Millisecond
	// caughtUpWithin is how close to the last log time the wall clock must be to count as having caught up.
	caughtUpWithin = time.Second

	// Log time runs slower than real time by one part in this many until the offset is gone: slightly while it
	// measures a TTL or a schedule, and noticeably otherwise.
	slewTimed = 1000
	slewIdle  = 10
)

// logClock is the leader's reading of log time. It starts from the replicated state in each term and then follows the
// monotonic clock, so a wall clock that steps back during the term changes the offset and not the time.
type logClock struct {
	unrecorded atomic.Bool // the offset differs from the recorded one

	mu   sync.Mutex
	term uint64
	last int64     // log time at the last reading
	at   time.Time // when that was, by the monotonic clock
}

// LogTime is the stream's log time in Unix nanoseconds: exact on the leader, an estimate on other replicas.
func (s *Stream) LogTime() int64 { return s.logTime(s.c.clock.now()) }

// LogOffset is how far log time is ahead of the wall clock, or 0 if that is within normal clock skew.
func (s *Stream) LogOffset() time.Duration {
	wall := s.c.clock.now()
	if offset := time.Duration(s.logTime(wall) - wall); offset > caughtUpWithin {
		return offset
	}
	return 0
}

func (s *Stream) logTime(wall int64) int64 {
	m, term := s.Machine(), s.Term()
	switch {
	case m == nil:
		return wall
	case term == 0 || !s.c.clock.settled():
		return replicatedLogTime(m, wall)
	}
	return s.clock.read(m, term, wall)
}

// replicatedLogTime derives log time from the replicated state alone. The offset is ignored once the wall clock has
// reached the last log time: it was then a wall clock that was behind, and adding the offset after its correction would
// expire keys early.
func replicatedLogTime(m *stream.Stream, wall int64) int64 {
	last := lastLogTime(m)
	if rec := m.LogTime(); rec != nil && wall < last-int64(caughtUpWithin) {
		wall += rec.Offset
	}
	return max(wall, last)
}

func lastLogTime(m *stream.Stream) int64 {
	if rec := m.LogTime(); rec != nil {
		return max(m.NewestTime(), rec.At)
	}
	return m.NewestTime()
}

func (c *logClock) read(m *stream.Stream, term uint64, wall int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := time.Now()
	if term == c.term {
		passed, slew := int64(at.Sub(c.at)), int64(slewIdle)
		if measuresTime(m) {
			slew = slewTimed
		}
		c.last = max(wall, c.last+passed-passed/slew, m.NewestTime())
	} else {
		c.last = replicatedLogTime(m, wall)
	}
	c.term, c.at = term, at
	var recorded int64
	if rec := m.LogTime(); rec != nil {
		recorded = rec.Offset
	}
	if off := distance(c.last-wall, recorded) > int64(offsetError); off != c.unrecorded.Load() {
		c.unrecorded.Store(off)
	}
	return c.last
}

// measuresTime reports whether something in the stream expires or is scheduled.
func measuresTime(m *stream.Stream) bool {
	_, expires := m.NextDeadline()
	return expires || m.Config() != nil && m.Config().AllowMsgSchedules
}

// recordLogTime proposes the offset if this replica leads and the record is missing or outdated.
func (s *Stream) recordLogTime() {
	m, term := s.Machine(), s.Term()
	if m == nil || term == 0 || !s.c.clock.settled() {
		return
	}
	wall := s.c.clock.now()
	now := s.clock.read(m, term, wall)
	offset, rec := now-wall, m.LogTime()
	// While the offset matters, the last log time must stay ahead of the wall clock; see replicatedLogTime.
	stale := measuresTime(m) && offset > 2*int64(caughtUpWithin) && now-lastLogTime(m) > (offset-int64(caughtUpWithin))/2
	if rec != nil && !stale && !s.clock.unrecorded.Load() {
		return
	}
	if !s.c.Understands(meta.FormatLogTime) || !s.expiry.recording.CompareAndSwap(false, true) {
		return
	}
	s.ProposeIn(term, stream.EncodeLogTime(offset), WaiterFunc(func(any, error) { s.expiry.recording.Store(false) }))
}
