package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/stream"
)

// Log time is the clock that timestamps a stream's commands and measures its TTLs (ADR 23). It equals the cluster's
// wall time, except that it never goes back. When a wall clock that was ahead is corrected, log time continues at an
// offset from it. The offset is replicated (stream.LogTime), so failovers and restarts do not change the length of a
// TTL.
const (
	// offsetError is how far the offset of log time from wall time may drift from its replicated value before the
	// leader replicates it again.
	offsetError = 250 * time.Millisecond
	// caughtUpWithin is how far the wall clock may lag behind a stream's log time and still count as having caught up.
	caughtUpWithin = time.Second

	// While log time is ahead of the wall clock, it runs slow until the wall clock has caught up. It loses one second
	// in every slewTimed seconds if the stream has a TTL or a schedule, and one in every slewIdle seconds otherwise.
	slewTimed = 1000
	slewIdle  = 10
)

// logClock computes log time on the leader. In each term it starts from the replicated state and then follows the
// monotonic clock, so log time does not go back when the wall clock does.
type logClock struct {
	unrecorded atomic.Bool // the offset differs from the recorded one

	mu   sync.Mutex
	term uint64
	last int64     // log time at the last reading
	at   time.Time // when that was, by the monotonic clock
}

// LogTime returns the time, in Unix nanoseconds, on the clock that timestamps the stream's commands and measures its
// TTLs. It is exact on the leader and an estimate on other replicas.
func (s *Stream) LogTime() int64 { return s.logTime(s.c.Clock.Now()) }

// LogOffset is how far log time is ahead of the wall clock, or 0 if that is within normal clock skew.
func (s *Stream) LogOffset() time.Duration {
	wall := s.c.Clock.Now()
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
	case term == 0 || !s.c.Clock.Settled():
		return replicatedLogTime(m, wall)
	}
	return s.clock.read(m, term, wall)
}

// replicatedLogTime computes log time as the wall clock plus the replicated offset, but never earlier than the stream's
// latest timestamp. It ignores the offset once the wall clock has caught up with that timestamp. In that case the
// offset was recorded for a slow clock that has since been corrected, and adding it would expire keys early.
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
		if c.last+passed-passed/slewTimed > wall && measuresTime(m) { // Otherwise the wall clock decides at either rate.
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
	if off := host.Distance(c.last-wall, recorded) > int64(offsetError); off != c.unrecorded.Load() {
		c.unrecorded.Store(off)
	}
	return c.last
}

// measuresTime reports whether something in the stream expires or is scheduled.
func measuresTime(m *stream.Stream) bool {
	_, expires := m.NextDeadline()
	return expires || m.Config() != nil && m.Config().AllowMsgSchedules
}

// recordLogTime replicates the offset of log time from wall time, if this replica leads and the replicated value is
// missing or outdated.
func (s *Stream) recordLogTime() {
	m, term := s.Machine(), s.Term()
	if m == nil || term == 0 || !s.c.Clock.Settled() {
		return
	}
	wall := s.c.Clock.Now()
	now := s.clock.read(m, term, wall)
	offset, rec := now-wall, m.LogTime()
	// Other replicas stop adding the offset once the wall clock reaches the stream's latest timestamp (see
	// replicatedLogTime). To prevent that, replicate the offset again once the wall clock has closed half of the gap.
	// The new log entry moves the latest timestamp forward.
	stale := measuresTime(m) && offset > 2*int64(caughtUpWithin) && now-lastLogTime(m) > (offset-int64(caughtUpWithin))/2
	if rec != nil && !stale && !s.clock.unrecorded.Load() {
		return
	}
	if !s.expiry.recording.CompareAndSwap(false, true) {
		return
	}
	s.ProposeIn(term, stream.EncodeLogTime(offset), WaiterFunc(func(any, error) { s.expiry.recording.Store(false) }))
}
