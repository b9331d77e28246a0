package sweep

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cleatkv/cleat/test/effort"
)

const (
	monthStep  = 30 * time.Second
	monthHours = 30 * 24
)

// modelBucket is a bucket whose sweeps cost up to its size, and a little more if it shares its files.
type modelBucket struct {
	id             wal.GroupID
	size, overhead int64
	purgeChance    float64 // in each step

	uncovered time.Time // the oldest purge that no started sweep covers
	isFirst   bool      // no sweep had started in the day before it
	started   time.Time
	left      int64 // for the active sweep to write; negative without one
	savedLeft int64 // as of the last record
	written   [monthHours]int64
}

// month is a server that takes the schedule's orders as the runner does.
type month struct {
	*rig
	rng      *rand.Rand
	began    time.Time
	buckets  []*modelBucket
	logBytes int64 // that a sweep copies
	saved    record
	restarts time.Time // the last one
	logs     [monthHours]int64
	repeated int
}

func newMonth(t *testing.T, seed uint64) *month {
	m := &month{rig: newRig(t, map[wal.GroupID]int64{}), rng: rand.New(rand.NewPCG(seed, 116))}
	m.began, m.logBytes = m.now, m.rng.Int64N(256*mib)
	buckets, tenants := 2+m.rng.IntN(20), 0
	if seed%4 == 3 { // Each of many buckets has about one purge a day, so first sweeps start all the time.
		tenants = 300
	}
	for i := range buckets + tenants {
		b := &modelBucket{id: wal.GroupID(i + 1), size: 1 << 10 << m.rng.IntN(23), purgeChance: math.Pow(0.2, float64(m.rng.IntN(7))), left: -1}
		if i == 0 {
			b.size, b.purgeChance = mib, 1
		}
		if i >= buckets {
			b.size, b.purgeChance = mib, float64(monthStep)/float64(day)
		}
		if m.rng.IntN(3) == 0 {
			b.overhead = m.rng.Int64N(32 * mib)
		}
		m.buckets, m.sizes[b.id] = append(m.buckets, b), b.size
	}
	return m
}

func (m *month) hour() int { return int(m.now.Sub(m.began) / time.Hour) }

func (m *month) save() {
	if !m.unsaved {
		return
	}
	m.saved = m.takeRecord()
	for _, b := range m.buckets {
		b.savedLeft = b.left
	}
}

func (m *month) step(restartChance float64) {
	for _, b := range m.buckets {
		if m.rng.Float64() < b.purgeChance {
			m.purge(b.id)
			if b.uncovered.IsZero() {
				b.uncovered, b.isFirst = m.now, m.now.Sub(b.started) > day
			}
		}
	}
	started := m.poll(monthStep)
	for _, j := range started {
		m.begin(m.buckets[j.group-1])
	}
	m.save()
	if len(started) > 0 {
		cost := 4*mib + m.logBytes
		m.charge(4 * mib)
		if m.inDebt() {
			cost = 4*mib + thriftyBytes
		}
		m.charge(cost - 4*mib)
		m.logs[m.hour()] += cost
	}
	m.rewrite()
	if m.rng.Float64() < restartChance { // What the step has written is not saved yet.
		m.restart(m.saved)
		m.restarts = m.now
		for _, b := range m.buckets {
			b.left = b.savedLeft
		}
	}
	if m.rng.IntN(20) == 0 {
		if st := m.status(m.now, false); st.Overdue != "" {
			m.t.Fatalf("in hour %d: %+v", m.hour(), st)
		}
	}
}

func (m *month) begin(b *modelBucket) {
	if b.left >= 0 {
		return // It resumes.
	}
	limit := day
	if b.isFirst {
		limit = delay + restTime
	} else if m.now.Sub(b.started) < day/2 {
		m.repeated++
	}
	if waited := m.now.Sub(b.uncovered); waited > limit+monthStep && m.now.Sub(m.restarts) > restTime {
		m.t.Fatalf("in hour %d, a sweep of %d bytes starts after %s, want %s", m.hour(), b.size, waited, limit)
	}
	b.uncovered, b.started, b.left = time.Time{}, m.now, b.overhead+b.size
	if m.rng.IntN(2) == 0 {
		b.left -= m.rng.Int64N(b.size)
	}
}

// rewrite lets the running sweeps write for one step, smallest first.
func (m *month) rewrite() {
	allowed := int64(laneRate * monthStep.Seconds())
	for _, j := range slices.SortedFunc(maps.Values(m.active), bySize) {
		b := m.buckets[j.group-1]
		for j.running && b.left > 0 && allowed > 0 {
			m.save()
			n := min(b.left, allowed, saveBytes)
			b.left, allowed = b.left-n, allowed-n
			b.written[m.hour()] += n
			m.wrote(b.id, n, nil)
		}
		if j.running && b.left == 0 {
			b.left = -1
			m.finish(m.now, b.id)
			m.save()
		}
	}
}

// worstDay returns the most bytes that any 24 hours have cost beyond one rewrite of each bucket.
func (m *month) worstDay() (worst int64) {
	sum := func(hours []int64) (bytes int64) {
		for _, n := range hours {
			bytes += n
		}
		return bytes
	}
	for from := range monthHours - 24 {
		bytes := sum(m.logs[from : from+24])
		for _, b := range m.buckets {
			bytes += max(0, sum(b.written[from:from+24])-b.size)
		}
		worst = max(worst, bytes)
	}
	return worst
}

func TestMonthOfPurgesStaysWithinTheBudget(t *testing.T) {
	for seed := range uint64(effort.Pick(4, 48)) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			m := newMonth(t, seed)
			restartEvery := []time.Duration{1000 * day, day, 20 * time.Minute}[seed%3]
			for m.now.Add(monthStep).Sub(m.began) < monthHours*time.Hour {
				m.step(float64(monthStep) / float64(restartEvery))
			}
			for _, b := range m.buckets {
				if !b.uncovered.IsZero() && m.now.Sub(b.uncovered) > day+restTime {
					t.Errorf("a purge in a bucket of %d bytes is left after %s", b.size, m.now.Sub(b.uncovered))
				}
			}
			worst := m.worstDay()
			t.Logf("%d buckets, %d repeated sweeps, %.1f GiB on the worst day", len(m.buckets), m.repeated, float64(worst)/gib)
			if worst > 10*gib || worst < gib {
				t.Error("the sweeps exceed the budget, or hardly use it")
			}
		})
	}
}
