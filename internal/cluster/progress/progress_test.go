package progress

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

const (
	ms    = time.Millisecond
	group = 7
)

// server models an idle server, which fsyncs only when its tracker asks for it or writes is set.
type server struct {
	sync, distance, jitter time.Duration
	writes, dead           bool
	cpuShare, cores        float64
	cpuWait                time.Duration
	bytesPerSync           int64
	fullLinks              bool
	retransmits            bool    // every third ping takes 200 ms longer
	pace                   float64 // at which its follower can apply entries, relative to the leader
	joining                bool
	cutFrom                []int

	tracker *Tracker
	view    *View
	disk    Disk
	cpuTime time.Duration
	applied float64
}

type model struct {
	servers []*server
	now     time.Time
	steps   int64
	random  *rand.Rand
}

func newModel(n int, seed uint64) *model {
	m := &model{now: time.Unix(1e9, 0), random: rand.New(rand.NewPCG(seed, 0))}
	for range n {
		m.servers = append(m.servers, &server{sync: 5 * ms, cores: 2, pace: 5, tracker: NewTracker()})
	}
	return m
}

func (m *model) linked(i, j int) bool {
	a, b := m.servers[i], m.servers[j]
	return i != j && !a.dead && !b.dead && !slices.Contains(a.cutFrom, j) && !slices.Contains(b.cutFrom, i)
}

// run returns the servers that were sidelined at some time.
func (m *model) run(d time.Duration) (sidelined []int) {
	for range d / Interval {
		m.now, m.steps = m.now.Add(Interval), m.steps+1
		for i, s := range m.servers {
			m.step(i, s)
			if s.view.Own.Sidelined && !slices.Contains(sidelined, i) {
				sidelined = append(sidelined, i)
			}
		}
	}
	return sidelined
}

func (m *model) step(i int, s *server) {
	if s.writes || s.disk.Pending > 0 || s.tracker.WantsSync(m.now) {
		s.disk.Pending += Interval
		if s.disk.Pending >= s.sync {
			s.disk = Disk{Syncs: s.disk.Syncs + 1, Bytes: s.disk.Bytes + s.bytesPerSync, Time: s.disk.Time + max(s.sync, s.disk.Pending-Interval)}
		}
	}
	s.cpuTime += time.Duration(s.cpuShare * float64(Interval))
	s.applied = min(s.applied+10*s.pace, float64(10*m.steps))
	s.tracker.Marked(m.now, []Mark{{group, uint64(10 * m.steps)}})
	o := Observation{Disk: s.disk, CPU: CPU{s.cpuTime, s.cores, s.cpuWait}, Followers: []Follower{{Mark{group, uint64(s.applied)}, s.joining}}}
	for j := range m.servers {
		if j != i {
			o.Peers = append(o.Peers, Peer{uint64(j), m.linked(i, j), s.fullLinks})
		}
	}
	s.view = s.tracker.Update(m.now, uint64(i), o)
	for j, p := range m.servers {
		if m.linked(i, j) {
			p.tracker.Reported(m.now, uint64(i), s.view.Own)
			roundTrip := s.distance + p.distance + time.Duration(m.random.Int64N(int64(ms+s.jitter+p.jitter+p.cpuWait)))
			if (s.retransmits || p.retransmits) && m.steps%3 == 0 {
				roundTrip += 200 * ms
			}
			s.tracker.Answered(m.now, uint64(j), roundTrip)
		}
	}
}

func TestOnlyAWorseServerIsSidelined(t *testing.T) {
	for _, test := range []struct {
		name  string
		harm  func(a, b, c *server)
		fault Fault // for which a is sidelined
	}{
		{"hung disk", func(a, _, _ *server) { a.sync = time.Hour }, DiskStalled},
		{"very slow disk", func(a, _, _ *server) { a.sync = 2 * time.Second }, DiskStalled},
		{"slow disk", func(a, _, _ *server) { a.sync = 800 * ms }, DiskSlow},
		{"slow disk under load", func(a, _, _ *server) { a.sync, a.bytesPerSync = 800*ms, 4<<20 }, DiskSlow},
		{"lossy", func(a, _, _ *server) { a.jitter = 200 * ms }, Sluggish},
		{"lossy and busy", func(a, _, _ *server) { a.jitter, a.cpuShare = 200*ms, 1.5 }, Sluggish},
		{"lossy and distant", func(a, _, _ *server) { a.jitter, a.distance = 200*ms, 200*ms }, Sluggish},
		{"lossy with full links", func(a, _, _ *server) { a.jitter, a.fullLinks = 600*ms, true }, Sluggish},
		{"single retransmissions on full links", func(a, _, _ *server) { a.retransmits, a.fullLinks = true, true }, Sluggish},
		{"starved with full links", func(a, _, _ *server) { a.cpuWait, a.cpuShare, a.fullLinks = 150*ms, 0.1, true }, Sluggish},
		{"starved", func(a, _, _ *server) { a.cpuWait, a.cpuShare = 200*ms, 0.3 }, Sluggish},
		{"throttled", func(a, _, _ *server) { a.cpuWait, a.cpuShare, a.cores = 50*ms, 0.5, 0.5 }, Sluggish},
		{"falls behind", func(a, _, _ *server) { a.pace = 0.2 }, Lagging},
		{"an idle disk hangs too", func(a, b, _ *server) { a.sync, b.sync = time.Hour, time.Hour }, None},
		{"another server is dead", func(a, b, _ *server) { a.sync, b.dead = 800*ms, true }, None},
		{"all disks are slow", func(a, b, c *server) { a.sync, b.sync, c.sync = 800*ms, 400*ms, 400*ms }, None},
		{"all are overloaded", func(a, b, c *server) { a.jitter, b.jitter, c.jitter = 300*ms, 50*ms, 50*ms }, None},
		{"longer route", func(a, _, _ *server) { a.distance = 130 * ms }, None},
		{"much longer route", func(a, _, _ *server) { a.distance = 2 * time.Second }, None},
		{"30 ms disk", func(a, _, _ *server) { a.sync = 30 * ms }, None},
		{"large batches", func(a, _, _ *server) { a.sync, a.bytesPerSync = 800*ms, 16<<20 }, None},
		{"busy", func(a, _, _ *server) { a.cpuWait, a.cpuShare = 200*ms, 2 }, None},
		{"all have its quota", func(a, b, c *server) { a.cpuWait, a.cpuShare, a.cores, b.cores, c.cores = 90*ms, 0.1, 0.1, 0.1, 0.1 }, None},
		{"bulk load", func(a, _, _ *server) { a.jitter, a.fullLinks = 200*ms, true }, None},
		{"a majority falls behind", func(a, b, _ *server) { a.pace, b.pace = 0.2, 0.2 }, None},
		{"is being rebuilt", func(a, _, _ *server) { a.pace, a.joining = 0, true }, None},
	} {
		t.Run(test.name, func(t *testing.T) {
			m := newModel(3, 1)
			a := m.servers[0]
			a.writes = true
			m.run(10 * time.Second)
			test.harm(a, m.servers[1], m.servers[2])
			if test.fault == None {
				if got := m.run(time.Minute); got != nil {
					t.Fatalf("sidelined %v", got)
				}
				return
			}
			if got := m.run(2 * time.Second); got != nil {
				t.Fatalf("sidelined %v immediately", got)
			}
			if got := m.run(12 * time.Second); len(got) != 1 || a.view.Own.Fault != test.fault || m.servers[1].view.KeepsUp(0) {
				t.Fatalf("sidelined %v: %s", got, a.view.Own.Fault)
			}
			a.sync, a.jitter, a.cpuWait, a.pace, a.writes, a.retransmits = 5*ms, 0, 0, 5, false, false
			m.run(15 * time.Second)
			syncs := a.disk.Syncs
			if got := m.run(time.Minute); got != nil || a.disk.Syncs != syncs {
				t.Errorf("after the fault: sidelined %v, %d fsyncs while idle", got, a.disk.Syncs-syncs)
			}
		})
	}
}

func TestAMajorityIsNeverSidelined(t *testing.T) {
	for seed := range uint64(40) {
		m := newModel(2+int(seed%4), seed)
		for range 1000 {
			if s := m.servers[m.random.IntN(len(m.servers))]; m.random.IntN(15) == 0 {
				s.sync = []time.Duration{ms, ms, ms, 500 * ms, time.Hour}[m.random.IntN(5)]
				s.jitter = []time.Duration{0, 0, 0, 300 * ms}[m.random.IntN(4)]
				s.pace = []float64{20, 20, 20, 0.1}[m.random.IntN(4)]
				s.writes = m.random.IntN(2) == 0
			}
			if got := m.run(Interval); 2*len(got) > len(m.servers) {
				t.Fatalf("seed %d: sidelined %v of %d", seed, got, len(m.servers))
			}
		}
	}
}

func TestBrokenLinkDiffersFromDeadServer(t *testing.T) {
	for _, dead := range []bool{false, true} {
		m := newModel(3, 1)
		m.run(time.Second)
		m.servers[2].cutFrom, m.servers[2].dead = []int{0}, dead
		m.run(5 * time.Second)
		v := m.servers[0].view
		if v.IsCut(2) == dead || v.BetterConnected(1) == dead || (v.WithoutLeader([]uint64{2}) == Stranded) == dead {
			t.Errorf("dead %t: %+v", dead, v)
		}
		if m.servers[1].view.MayLead(0) != dead {
			t.Errorf("dead %t: wrong verdict on returning the leadership", dead)
		}
	}
}

func TestNothingMovesAfterAStallHasEnded(t *testing.T) {
	for _, sync := range []time.Duration{800 * ms, time.Hour} {
		for length := time.Second; length < 20*time.Second; length += 300 * ms {
			m := newModel(3, 1)
			a := m.servers[0]
			a.writes, a.sync = true, sync
			if sync == time.Hour {
				a.pace = 0
			}
			m.run(length)
			a.sync, a.pace = 5*ms, 1.5
			m.run(Interval) // The fsync in flight ends.
			for range 200 {
				m.run(Interval)
				if a.view.Own.Sidelined && !a.view.Recovering {
					t.Fatalf("after fsyncs of %s for %s: %s", sync, length, a.view.Own.Fault)
				}
			}
		}
	}
}

func TestChangingRoutesAreNoFault(t *testing.T) {
	for seed := range uint64(10) {
		m := newModel(3+2*int(seed%2), seed)
		for range 20 {
			m.servers[m.random.IntN(len(m.servers))].distance = time.Duration(m.random.IntN(2)*m.random.IntN(500)) * ms
			if got := m.run(time.Duration(7000+m.random.IntN(3000)) * ms); got != nil {
				t.Fatalf("seed %d: sidelined %v", seed, got)
			}
		}
	}
}

func TestTrailingFollowerIsSidelinedOnceItIsStale(t *testing.T) {
	m := newModel(3, 1)
	a := m.servers[0]
	for _, step := range []struct {
		pace      float64
		length    time.Duration
		sidelined bool
	}{{0.7, 20 * time.Second, false}, {0.7, 20 * time.Second, true}, {1, time.Minute, true}, {2, 20 * time.Second, false}} {
		a.pace = step.pace
		m.run(step.length)
		if a.view.Own.Sidelined != step.sidelined {
			t.Errorf("%+v: %+v", step, a.view)
		}
	}
}

func TestLagAffectsOnlyItsGroup(t *testing.T) {
	m := newModel(3, 1)
	a := m.servers[0]
	a.joining = true
	for _, step := range []struct {
		pace   float64
		length time.Duration
		want   Replica
	}{{1, time.Minute, Current}, {0, time.Second, Delayed}, {0, 10 * time.Minute, Behind}, {1000, time.Second, Current}} {
		a.pace = step.pace
		m.run(step.length)
		if v := a.view; v.Follower(group, 1) != step.want || v.Prompt() != (step.want == Current) || v.Follower(group+1, 1) != Current {
			t.Errorf("%+v: %+v", step, v)
		}
		if n := len(a.tracker.lags[group].pending); n > 200 {
			t.Errorf("%+v: %d marks are kept", step, n)
		}
	}
	a.pace = 0
	m.run(time.Minute)
	m.steps, a.applied, a.pace = 0, 0, 1
	m.run(Interval)
	if !a.view.Prompt() {
		t.Errorf("after a reset of the group: %+v", a.view)
	}
}

func TestDistanceChoosesLeaders(t *testing.T) {
	servers := []uint64{0, 1, 2}
	for _, c := range []struct {
		distances      [3]time.Duration
		nearer, sooner bool // server 1 than server 2, and than server 0
	}{
		{[3]time.Duration{0, 0, ms}, false, false},
		{[3]time.Duration{0, 0, 20 * ms}, true, false},
		{[3]time.Duration{0, 0, 400 * ms}, true, false},
		{[3]time.Duration{130 * ms, 0, 0}, false, false},
		{[3]time.Duration{400 * ms, 0, 0}, false, true},
		{[3]time.Duration{200 * ms, 200 * ms, 200 * ms}, false, false},
	} {
		m := newModel(3, 1)
		for i, d := range c.distances {
			m.servers[i].distance = d
		}
		m.run(5 * time.Second)
		if v := m.servers[0].view; v.Nearer(1, 2, servers) != c.nearer || v.Nearer(2, 1, servers) || v.CommitsSooner(1, servers) != c.sooner {
			t.Errorf("%v: %+v", c, v)
		}
	}
}

func TestReportEncoding(t *testing.T) {
	want := Report{DiskSlow, true, true, ms, 2 * ms, time.Hour, time.Second, []Link{{1 << 63, ms, 3 * ms}, {2, 0, 0}}}
	b := want.Append(nil)
	if got, err := DecodeReport(append(b, "later fields"...)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("decoded %+v, %v", got, err)
	}
	for n := range b {
		if _, err := DecodeReport(b[:n]); err == nil {
			t.Errorf("accepted %d of %d bytes", n, len(b))
		}
	}
}

func TestMarkEncoding(t *testing.T) {
	want := []Mark{{1 << 63, 300}, {2, 0}}
	b := want[0].Append(nil)
	if got, err := DecodeMarks(want[1].Append(b)); err != nil || !slices.Equal(got, want) {
		t.Errorf("decoded %v, %v", got, err)
	}
	for n := 1; n < len(b); n++ {
		if _, err := DecodeMarks(b[:n]); err == nil {
			t.Errorf("accepted %d of %d bytes", n, len(b))
		}
	}
}
