package progress

import (
	"slices"
	"time"
)

// window holds one value for each of the last seconds that had a sample. Its median ignores a single pause of any
// length, because all samples that the pause delays arrive together.
type window struct {
	values [7]time.Duration // newest first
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

func (w *window) median() time.Duration {
	sorted := w.values
	slices.Sort(sorted[:])
	return sorted[len(sorted)/2]
}

// Disk holds the counters of the write-ahead log.
type Disk struct {
	Syncs     int64
	Time      time.Duration // of those fsyncs
	LargeTime time.Duration // the part of Time that large batches took
	Pending   time.Duration // the age of the fsync in flight
}

// diskMeter tracks the fastest fsyncs of each second. It ignores large batches, which are slow on any disk.
type diskMeter struct {
	window
	last   Disk
	synced time.Time
}

func (m *diskMeter) observe(now time.Time, d Disk) {
	if n := d.Syncs - m.last.Syncs; n > 0 {
		m.synced = now
		if d.LargeTime == m.last.LargeTime {
			took := (d.Time - m.last.Time) / time.Duration(n)
			fastest := m.slot(now, took)
			*fastest = min(*fastest, took)
		}
	}
	m.last = d
}

// baselineFor is how long the fastest round trip is remembered at least. A longer route then becomes the new normal.
const baselineFor = 10 * time.Minute

// linkMeter tracks the slowest round trip of each second, relative to the fastest one, so that distance is no fault.
type linkMeter struct {
	window
	fastest  [2]time.Duration // in this period and the previous one
	period   time.Time
	answered time.Time
	bytes    rate
}

func (m *linkMeter) observe(now time.Time, roundTrip time.Duration) {
	switch {
	case m.period.IsZero():
		m.fastest, m.period = [2]time.Duration{roundTrip, roundTrip}, now
	case now.Sub(m.period) > baselineFor:
		m.fastest, m.period = [2]time.Duration{roundTrip, m.fastest[0]}, now
	}
	m.fastest[0], m.answered = min(m.fastest[0], roundTrip), now
	if slowest := m.slot(now, 0); m.bytes.perSecond < busyLinkBytes {
		*slowest = max(*slowest, roundTrip-min(m.fastest[0], m.fastest[1]))
	}
}

// rate measures how fast a counter grows.
type rate struct {
	perSecond float64
	count     int64
	at        time.Time
}

func (r *rate) observe(now time.Time, count int64) {
	if passed := now.Sub(r.at); passed >= 2*time.Second {
		*r = rate{float64(count-r.count) / passed.Seconds(), count, now}
	}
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
