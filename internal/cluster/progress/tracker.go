package progress

import (
	"maps"
	"slices"
	"time"
)

// Interval is how often a server updates its View and pings its peers. It is not a round number, so that the pings do
// not stay in phase with a CPU quota.
const Interval = 170 * time.Millisecond

const (
	// Time with a symptom adds to a score, up to scoreMax, and time without one subtracts from it. A fault begins at
	// faultAfter and ends at zero.
	faultAfter = 2 * time.Second
	scoreMax   = 5 * time.Second

	sidelineAfter = 500 * time.Millisecond  // peers leave a common fault at slightly different times
	cutAfter      = 2500 * time.Millisecond // outlasts the redial of a restarted server
	silentAfter   = 1500 * time.Millisecond // without an answer to a ping
	evidenceFor   = 3 * time.Second         // how long a report or an fsync counts
	probeEvery    = time.Second
)

// Observation is a server's own measurements at one moment.
type Observation struct {
	Peers     []Peer // the other members
	Disk      Disk
	Paused    bool // the log takes no entries for lack of space
	Frozen    bool // the Raft groups are blocked
	CPU       CPU
	Followers []Follower
	LowSpace  bool // followers may be held back for lack of disk space

	ReportOnly bool // the operator has forbidden to sideline this server
}

// Peer is the connection to another member.
type Peer struct {
	Server     uint64
	Responsive bool // it is connected, and its Raft groups run
	Full       bool // frames wait for room on the link
}

// Tracker accumulates the observations of one server. It is not safe for concurrent use.
type Tracker struct {
	peers   map[uint64]*peerState
	disk    diskMeter
	cpu     cpuMeter
	lags    map[uint64]*lagMeter // by group
	remote  streak               // see View.RemoteSince
	updated time.Time

	score           time.Duration
	fault           Fault
	sidelined       bool
	healthyMajority streak // this server has a fault, and a majority has none
	doubtful        bool   // some server's disk may be slow or stalled
}

type peerState struct {
	link     linkMeter
	report   Report
	reported time.Time
	cut      streak
}

// NewTracker returns a Tracker without observations.
func NewTracker() *Tracker {
	return &Tracker{peers: make(map[uint64]*peerState), lags: make(map[uint64]*lagMeter)}
}

func (t *Tracker) peer(server uint64) *peerState {
	if t.peers[server] == nil {
		t.peers[server] = new(peerState)
	}
	return t.peers[server]
}

// Reported records a peer's report.
func (t *Tracker) Reported(now time.Time, server uint64, r Report) {
	p := t.peer(server)
	p.report, p.reported = r, now
}

// Answered records the answer to a ping.
func (t *Tracker) Answered(now time.Time, server uint64, roundTrip time.Duration) {
	t.peer(server).link.observe(now, roundTrip)
}

// Marked records how far the leaders on a peer have applied their logs.
func (t *Tracker) Marked(now time.Time, marks []Mark) {
	for _, m := range marks {
		if t.lags[m.Group] == nil {
			t.lags[m.Group] = new(lagMeter)
		}
		t.lags[m.Group].mark(now, m.Index)
	}
}

// WantsSync reports whether the server should fsync although it has nothing to write. An idle disk proves nothing, so
// all servers exercise theirs while one is in doubt.
func (t *Tracker) WantsSync(now time.Time) bool {
	return t.doubtful && now.Sub(t.disk.synced) >= probeEvery
}

// Update returns the current view of the server self.
func (t *Tracker) Update(now time.Time, self uint64, o Observation) *View {
	t.disk.observe(now, o.Disk)
	t.cpu.observe(now, o.CPU)
	passed := min(now.Sub(t.updated), faultAfter/2) // One pause of the process is no fault.
	t.updated = now
	v := &View{Self: self, Peers: make(map[uint64]Report, len(o.Peers)), paused: o.Paused}
	v.Own = Report{
		Measured: now.Sub(t.disk.synced) < evidenceFor, Sync: t.disk.median(), Latest: t.disk.latest(), Pending: o.Disk.Pending,
		SpareCPU: max(time.Duration(o.CPU.Cores*float64(time.Second))-t.cpu.time.median(), 1),
	}
	t.addPeers(now, v, o.Peers)
	t.addCuts(now, v, o.Peers)
	t.addLags(now, passed, v, o)

	symptom, present := t.symptom(v, o)
	t.updateFault(passed, symptom)
	worse := t.healthyMajority.lasts(now, t.fault != None && hasHealthyMajority(v, o.Peers), sidelineAfter)
	t.sidelined = worse && (present || t.sidelined) && !o.ReportOnly
	v.Own.Fault, v.Own.Sidelined, v.Recovering = t.fault, t.sidelined, t.fault != None && !present

	inDoubt := func(r Report) bool { return !r.sound() || max(r.Sync, r.Latest) >= slowFrom }
	t.doubtful = len(o.Peers) > 0 && inDoubt(v.Own) ||
		slices.ContainsFunc(o.Peers, func(p Peer) bool { return inDoubt(v.Peers[p.Server]) })
	return v
}

func (t *Tracker) addPeers(now time.Time, v *View, peers []Peer) {
	maps.DeleteFunc(t.peers, func(id uint64, _ *peerState) bool {
		return !slices.ContainsFunc(peers, func(p Peer) bool { return p.Server == id })
	})
	for _, p := range peers {
		s := t.peer(p.Server)
		if p.Full {
			s.link.full = now
		}
		if now.Sub(s.reported) < evidenceFor {
			v.Peers[p.Server] = s.report
		}
		if p.Responsive && now.Sub(s.link.answered) < silentAfter {
			v.Own.Links = append(v.Own.Links, Link{p.Server, s.link.delay.median(), s.link.roundTrip()})
		}
	}
	t.remote.lasts(now, slices.ContainsFunc(v.Own.Links, func(l Link) bool { return l.RoundTrip >= remoteFrom }), 0)
	v.RemoteSince = t.remote.since
}

func (t *Tracker) addLags(now time.Time, passed time.Duration, v *View, o Observation) {
	maps.DeleteFunc(t.lags, func(_ uint64, m *lagMeter) bool { return now.Sub(m.marked) >= evidenceFor })
	v.Lags = make(map[uint64]time.Duration)
	for _, f := range o.Followers {
		m := t.lags[f.Group]
		if m == nil {
			continue
		}
		m.observe(now, passed, f.Index)
		if f.Joining || o.LowSpace || o.Paused || o.Frozen || o.Disk.Pending > stalledAfter {
			m.deficit = 0 // These have their own verdicts, which must end with their cause.
		}
		if m.lag >= lagDelayed {
			v.Lags[f.Group] = m.lag
		}
		if m.deficit >= deficitFrom {
			v.lagging = true
		}
	}
}

func (t *Tracker) addCuts(now time.Time, v *View, peers []Peer) {
	for _, p := range peers {
		via := slices.IndexFunc(v.Own.Links, func(l Link) bool { return v.Reaches(l.Server, p.Server) })
		if cut := &t.peer(p.Server).cut; cut.lasts(now, via >= 0 && !v.Reaches(v.Self, p.Server), cutAfter) {
			if v.Cut == nil {
				v.Cut = make(map[uint64]Cut)
			}
			v.Cut[p.Server] = Cut{v.Own.Links[via].Server, cut.since}
		}
	}
}

func (t *Tracker) updateFault(passed time.Duration, symptom Fault) {
	if symptom == None {
		t.score = max(t.score-passed, 0)
		if t.score == 0 {
			t.fault = None
		}
		return
	}
	// A very slow disk alternates between two symptoms. It keeps the worse one while its fsyncs are that long.
	verySlow := t.fault == DiskStalled && symptom == DiskSlow && t.disk.median() > stalledAfter
	t.score = min(t.score+passed, scoreMax)
	if t.score >= faultAfter && !verySlow {
		t.fault = symptom
	}
}

// hasHealthyMajority reports whether a majority has no fault and a working disk. Every sidelined server has a fault, so they are
// always a minority.
func hasHealthyMajority(v *View, peers []Peer) bool {
	return majorityOfOthers(peers, func(p Peer) bool {
		r := v.Peers[p.Server]
		return r.Measured && r.sound()
	})
}

// majorityOfOthers reports whether the peers for which ok holds are a majority of the cluster without this server.
func majorityOfOthers(peers []Peer, ok func(Peer) bool) bool {
	n := 0
	for _, p := range peers {
		if ok(p) {
			n++
		}
	}
	return 2*n > len(peers)+1
}
