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
	stalledAfter = time.Second // an fsync in flight

	// A disk that takes diskFactor times as long as others delays reads from delayedFrom, and is a fault from slowFrom.
	diskFactor  = 4
	delayedFrom = 30 * time.Millisecond
	slowFrom    = 250 * time.Millisecond

	// A server is sluggish if its links have a delay of sluggishFrom, and linkFactor times that between the others.
	linkFactor   = 8
	sluggishFrom = 60 * time.Millisecond

	// Load explains the delay of a link that carries this many bytes per second, and of a server that uses this much
	// CPU time per second. Moving the load would only move the delay.
	busyLinkBytes = 100 << 10
	busyCPU       = 200 * time.Millisecond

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
	Peers  []Peer // the other members
	Disk   Disk
	Paused bool          // the log takes no entries for lack of space
	Frozen bool          // the Raft groups are blocked
	CPU    time.Duration // used by the process so far
}

// Peer is the connection to another member.
type Peer struct {
	Server     uint64
	Responsive bool  // it is connected, and its Raft groups run
	Reports    bool  // its release sends reports and answers pings
	Bytes      int64 // exchanged so far
}

// Tracker accumulates the observations of one server. It is not safe for concurrent use.
type Tracker struct {
	peers   map[uint64]*peerState
	disk    diskMeter
	cpu     rate
	updated time.Time

	score    time.Duration
	fault    Fault
	outdone  streak // a majority is in better shape
	doubtful bool   // some server's disk may be slow or stalled
}

type peerState struct {
	link     linkMeter
	report   Report
	reported time.Time
	cut      streak
}

// NewTracker returns a Tracker without observations.
func NewTracker() *Tracker { return &Tracker{peers: make(map[uint64]*peerState)} }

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

// WantsSync reports whether the server should fsync although it has nothing to write. An idle disk proves nothing, so
// all servers exercise theirs while one is in doubt.
func (t *Tracker) WantsSync(now time.Time) bool {
	return t.doubtful && now.Sub(t.disk.synced) >= probeEvery
}

// Update returns the current view of the server self.
func (t *Tracker) Update(now time.Time, self uint64, o Observation) *View {
	t.disk.observe(now, o.Disk)
	t.cpu.observe(now, int64(o.CPU))
	v := &View{Self: self, Peers: make(map[uint64]Report, len(o.Peers)), paused: o.Paused}
	v.Own = Report{Measured: now.Sub(t.disk.synced) < evidenceFor, Sync: t.disk.median(), Latest: t.disk.values[0], Pending: o.Disk.Pending}
	t.addPeers(now, v, o.Peers)
	t.addCuts(now, v, o.Peers)
	t.updateFault(now, t.symptom(v, o))
	v.Own.Fault = t.fault
	v.Own.Sidelined = t.outdone.lasts(now, t.fault != None && outdone(v, o.Peers), sidelineAfter)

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
		s.link.bytes.observe(now, p.Bytes)
		if now.Sub(s.reported) < evidenceFor {
			v.Peers[p.Server] = s.report
		}
		if p.Responsive && (!p.Reports || now.Sub(s.link.answered) < silentAfter) {
			v.Own.Links = append(v.Own.Links, Link{p.Server, s.link.median()})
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

// symptom returns the fault that the current measurements suggest.
func (t *Tracker) symptom(v *View, o Observation) Fault {
	fasterDisk := func(p Peer) bool {
		r := v.Peers[p.Server]
		return r.Measured && diskFactor*max(r.Sync, r.Latest) <= v.Own.Sync
	}
	switch {
	case v.Own.Pending > stalledAfter:
		return DiskStalled
	case o.Frozen:
		return Frozen
	case v.Own.Sync >= slowFrom && majorityOfOthers(o.Peers, fasterDisk):
		return DiskSlow
	case t.cpu.perSecond < float64(busyCPU) && t.sluggish(v, o.Peers):
		return Sluggish
	}
	return None
}

// sluggish reports whether a majority has much better links among itself than to this server. One bad link is not
// enough, because either end may be the cause.
func (t *Tracker) sluggish(v *View, peers []Peer) bool {
	return majorityOfOthers(peers, func(p Peer) bool {
		r := v.Peers[p.Server]
		back, _ := r.link(v.Self)
		delay := max(back.Delay, t.peer(p.Server).link.median())
		better := func(l Link) bool { return l.Server != v.Self && linkFactor*l.Delay <= delay }
		return delay >= sluggishFrom && slices.ContainsFunc(r.Links, better)
	})
}

func (t *Tracker) updateFault(now time.Time, symptom Fault) {
	passed := min(now.Sub(t.updated), faultAfter/2) // One pause of the process is no fault.
	t.updated = now
	if symptom == None {
		if t.score = max(t.score-passed, 0); t.score == 0 {
			t.fault = None
		}
		return
	}
	// A very slow disk alternates between two symptoms. It keeps the worse one while its fsyncs are that long.
	verySlow := t.fault == DiskStalled && symptom == DiskSlow && t.disk.median() > stalledAfter
	if t.score = min(t.score+passed, scoreMax); t.score >= faultAfter && !verySlow {
		t.fault = symptom
	}
}

// outdone reports whether a majority has no fault and a working disk. Every sidelined server has a fault, so they are
// always a minority. A server of an older release is only assumed to be better than one that has halted.
func outdone(v *View, peers []Peer) bool {
	return majorityOfOthers(peers, func(p Peer) bool {
		if !p.Reports {
			return p.Responsive && v.Own.Fault.Halts()
		}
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
