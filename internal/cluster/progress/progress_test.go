package progress

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

const ms = time.Millisecond

// server models an idle server, which fsyncs only when its tracker asks for it or writes is set.
type server struct {
	sync, distance, jitter time.Duration
	writes, dead           bool
	cpuShare               float64
	bytesPerStep           int64
	cutFrom                []int

	tracker *Tracker
	view    *View
	disk    Disk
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
		m.servers = append(m.servers, &server{sync: 5 * ms, tracker: NewTracker()})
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
			if m.step(i, s); s.view.Own.Sidelined && !slices.Contains(sidelined, i) {
				sidelined = append(sidelined, i)
			}
		}
	}
	return sidelined
}

func (m *model) step(i int, s *server) {
	if s.writes || s.disk.Pending > 0 || s.tracker.WantsSync(m.now) {
		if s.disk.Pending += Interval; s.disk.Pending >= s.sync {
			s.disk = Disk{Syncs: s.disk.Syncs + 1, Time: s.disk.Time + max(s.sync, s.disk.Pending-Interval)}
		}
	}
	o := Observation{Disk: s.disk, CPU: time.Duration(s.cpuShare * float64(m.steps) * float64(Interval))}
	for j, p := range m.servers {
		if j != i {
			o.Peers = append(o.Peers, Peer{uint64(j), m.linked(i, j), true, m.steps * (s.bytesPerStep + p.bytesPerStep)})
		}
	}
	s.view = s.tracker.Update(m.now, uint64(i), o)
	for j, p := range m.servers {
		if m.linked(i, j) {
			p.tracker.Reported(m.now, uint64(i), s.view.Own)
			s.tracker.Answered(m.now, uint64(j), s.distance+p.distance+time.Duration(m.random.Int64N(int64(ms+s.jitter+p.jitter))))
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
		{"starved", func(a, _, _ *server) { a.jitter = 200 * ms }, Sluggish},
		{"an idle disk hangs too", func(a, b, _ *server) { a.sync, b.sync = time.Hour, time.Hour }, None},
		{"another server is dead", func(a, b, _ *server) { a.sync, b.dead = 800*ms, true }, None},
		{"all disks are slow", func(a, b, c *server) { a.sync, b.sync, c.sync = 800*ms, 400*ms, 400*ms }, None},
		{"all are overloaded", func(a, b, c *server) { a.jitter, b.jitter, c.jitter = 300*ms, 50*ms, 50*ms }, None},
		{"distant", func(a, _, _ *server) { a.distance = 200 * ms }, None},
		{"busy", func(a, _, _ *server) { a.jitter, a.cpuShare = 200*ms, 1 }, None},
		{"bulk load", func(a, _, _ *server) { a.jitter, a.bytesPerStep = 200*ms, 1<<20 }, None},
	} {
		t.Run(test.name, func(t *testing.T) {
			m := newModel(3, 1)
			a := m.servers[0]
			a.writes = true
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
			a.sync, a.jitter, a.writes = 5*ms, 0, false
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

func TestReportEncoding(t *testing.T) {
	want := Report{DiskSlow, true, true, ms, 2 * ms, time.Hour, []Link{{1 << 63, ms}, {2, 0}}}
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
