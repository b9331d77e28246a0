package progress

import (
	"slices"
	"time"
)

const windowSeconds = 7

// window holds one value for each of the last seconds that had a sample. Its median ignores a single pause of any
// length, because all samples that the pause delays arrive together.
type window struct {
	values [windowSeconds]time.Duration // newest first
	second int64
}

// slot returns the value of the current second, which starts out as first.
func (w *window) slot(now time.Time, first time.Duration) *time.Duration {
	if second := now.Unix(); second != w.second {
		copy(w.values[1:], w.values[:])
		w.values[0], w.second = first, second
	}
	return &w.values[0]
}

func (w *window) latest() time.Duration { return w.values[0] }

func (w *window) median() time.Duration {
	sorted := w.values
	slices.Sort(sorted[:])
	return sorted[len(sorted)/2]
}

// Disk holds the counters of the write-ahead log.
type Disk struct {
	Syncs   int64
	Time    time.Duration // of those fsyncs
	Bytes   int64         // that they wrote
	Pending time.Duration // the age of the fsync in flight
}

// timePerByte is what a modest disk of 10 MB/s needs.
const timePerByte = 100 * time.Nanosecond

// diskMeter tracks the fastest fsyncs of each second. It deducts the time for their bytes, so that a loaded disk can be
// compared with an idle one.
type diskMeter struct {
	window
	last   Disk
	synced time.Time
}

func (m *diskMeter) observe(now time.Time, d Disk) {
	if n := d.Syncs - m.last.Syncs; n > 0 {
		m.synced = now
		took := max(d.Time-m.last.Time-time.Duration(d.Bytes-m.last.Bytes)*timePerByte, 0) / time.Duration(n)
		fastest := m.slot(now, took)
		*fastest = min(*fastest, took)
	}
	m.last = d
}

// linkMeter tracks the round trips to a peer. Delay counts from the fastest one of the same or the previous second, so a
// longer route raises only two values, which the median ignores.
type linkMeter struct {
	fastest  window
	delay    window // of each second's slowest round trip
	answered time.Time
	full     time.Time // when frames last waited for the link
}

func (m *linkMeter) observe(now time.Time, roundTrip time.Duration) {
	m.answered = now
	fastest, delay := m.fastest.slot(now, roundTrip), m.delay.slot(now, 0)
	*fastest = min(*fastest, roundTrip)
	*delay = max(*delay, roundTrip-min(*fastest, m.fastest.values[1]))
}

// roundTrip returns the fastest round trip of the last four seconds, or 0 until that many were measured.
func (m *linkMeter) roundTrip() time.Duration { return slices.Min(m.fastest.values[:4]) }

// wasFull reports whether the link was full at a time that the medians cover.
func (m *linkMeter) wasFull(now time.Time) bool { return now.Sub(m.full) < windowSeconds*time.Second }

// CPU describes the process's access to the CPUs.
type CPU struct {
	Time  time.Duration // used so far
	Cores float64       // the limit
	Wait  time.Duration // for how long the observing goroutine has just waited to run
}

// cpuMeter tracks the CPU time per second, and each second's longest wait for a CPU. Both are medians over the same
// period, so the waits of a past load are not attributed to a process that is idle now.
type cpuMeter struct {
	time, wait window
	last       time.Duration
}

func (m *cpuMeter) observe(now time.Time, c CPU) {
	used, wait := m.time.slot(now, 0), m.wait.slot(now, 0)
	*used += c.Time - m.last
	*wait = max(*wait, c.Wait)
	m.last = c.Time
}

// streak measures for how long a condition has held without interruption.
type streak struct{ since time.Time }

func (s *streak) lasts(now time.Time, holds bool, atLeast time.Duration) bool {
	if !holds {
		s.since = time.Time{}
	} else if s.since.IsZero() {
		s.since = now
	}
	return holds && now.Sub(s.since) >= atLeast
}
