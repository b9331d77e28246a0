// Package progress decides whether a server, and a replica on it, is keeping up.
//
// Each server measures its apply lag, its disk and its links, and exchanges a Report with its peers. A Tracker turns
// these into a View, which everything that reacts to slowness consults. The package reads no clock and does no I/O.
//
// No safety rule depends on its verdicts. Identity, departure, quorum loss and resets depend on connectivity alone. See
// docs/dev/adr/0067-judge-by-progress.md.
package progress

import (
	"slices"
	"time"
)

// Fault is a lasting reason why a server does not keep up. The values are part of the peer protocol.
type Fault uint8

// The faults.
const (
	None        Fault = iota
	DiskStalled       // an fsync does not complete
	DiskSlow          // fsyncs take much longer than on a majority
	Sluggish          // it answers all peers late, because it lacks CPU time or loses packets
	Frozen            // its Raft groups are blocked
	Lagging           // a follower keeps falling behind its leader
)

func (f Fault) String() string {
	switch f {
	case None:
		return "it is keeping up"
	case DiskStalled:
		return "its disk is stalled"
	case DiskSlow:
		return "its disk is slow"
	case Sluggish:
		return "it answers late, from lack of CPU time or packet loss"
	case Frozen:
		return "its Raft groups are blocked"
	case Lagging:
		return "its replicas are falling behind"
	}
	return "see its log"
}

// Halts reports whether a server with this fault stores nothing at all.
func (f Fault) Halts() bool { return f == DiskStalled || f == Frozen }

// Server is a server's verdict on itself. The zero value means that it is keeping up.
type Server struct {
	Fault       Fault
	Sidelined   bool // it has a fault and a majority has none, so its work should move
	Recovering  bool // the fault's symptom has ended, so no more work should move
	Lags        bool // a replica is Delayed or Behind because of its apply lag
	Partitioned bool // it cannot reach a server that one of its peers reaches
	Isolated    bool // it reaches no majority
}

// Replica says how well a server can serve a stream.
type Replica uint8

// The states of a replica, from best to worst.
const (
	Current    Replica = iota
	Delayed            // it receives every change, but the leader would answer a read sooner
	Behind             // it may lack acknowledged writes, and cannot catch up now
	Stranded           // this server reaches no leader, but a peer reaches a quorum
	Leaderless         // this server reaches no leader
)

// HasLeader reports whether requests can be forwarded to a leader.
func (r Replica) HasLeader() bool { return r < Stranded }

// UpToDate reports whether a watcher on the replica may be told that it has missed nothing.
func (r Replica) UpToDate() bool { return r < Behind }

// View is what a server knows about its own progress and that of its peers. It is immutable. The zero value reports no
// problem.
type View struct {
	Self  uint64
	Own   Report
	Peers map[uint64]Report // the recent reports
	Cut   map[uint64]Cut    // by unreachable server

	Lags        map[uint64]time.Duration // the apply lag of each group that is Delayed or Behind because of it
	Recovering  bool                     // see Server
	RemoteSince time.Time                // since when a peer has been far enough away for CommitsSooner; zero if none is

	paused  bool
	lagging bool // a follower has the symptom of Lagging
}

// Cut is a broken link to a running server.
type Cut struct {
	Via   uint64 // a peer that reaches the server
	Since time.Time
}

// Of returns a server's report, or the zero value if there is none.
func (v *View) Of(server uint64) Report {
	if server == v.Self {
		return v.Own
	}
	return v.Peers[server]
}

// KeepsUp reports whether a server, if it is connected, can be relied on as a replica or leader.
func (v *View) KeepsUp(server uint64) bool {
	r := v.Of(server)
	return !r.Sidelined && !r.Fault.Halts()
}

// Prompt reports whether Follower returns Current for every leader.
func (v *View) Prompt() bool {
	return !v.halted() && !v.Own.Sidelined && v.Own.Sync < delayedFrom && len(v.Lags) == 0
}

func (v *View) halted() bool { return v.paused || v.Own.Pending > stalledAfter || v.Own.Fault.Halts() }

// Follower returns the state of a local replica that is in contact with a leader on another server.
func (v *View) Follower(group, leader uint64) Replica {
	lead, known := v.Peers[leader]
	switch {
	case v.halted(), v.Lags[group] >= lagBehind:
		return Behind
	case v.Own.Sidelined, v.Lags[group] >= lagDelayed, known && v.Own.Measured && v.Own.Sync >= max(delayedFrom, diskFactor*lead.Sync):
		return Delayed
	}
	return Current
}

// WithoutLeader returns the state of a stream on the given servers whose leader this server does not reach.
func (v *View) WithoutLeader(servers []uint64) Replica {
	if !slices.ContainsFunc(servers, v.IsCut) {
		return Leaderless
	}
	for _, l := range v.Own.Links {
		if Majority(servers, func(id uint64) bool { return v.Reaches(l.Server, id) }) {
			return Stranded
		}
	}
	return Leaderless
}

// IsCut reports whether a server is running, but unreachable from this one.
func (v *View) IsCut(server uint64) bool {
	_, cut := v.Cut[server]
	return cut
}

// Reaches reports whether one server is known to exchange messages with another.
func (v *View) Reaches(from, to uint64) bool {
	_, ok := v.Of(from).link(to)
	return ok || from == to
}

// BetterConnected reports whether a peer reaches strictly more servers than this one. A server that this one has only
// just lost does not count, because the peer may be about to lose it too.
func (v *View) BetterConnected(peer uint64) bool {
	n := 0
	for _, l := range v.Peers[peer].Links {
		if v.Reaches(v.Self, l.Server) || v.IsCut(l.Server) {
			n++
		}
	}
	return n > len(v.Own.Links) && v.Reaches(v.Self, peer)
}

// MayLead reports whether a peer can take over a leadership from this server without having a reason to return it.
func (v *View) MayLead(peer uint64) bool {
	r, known := v.Peers[peer]
	return !known || r.sound() && (len(r.Links) >= len(v.Own.Links) || !v.Own.sound())
}

// Majority reports whether ok holds for more than half of the servers.
func Majority(servers []uint64, ok func(server uint64) bool) bool {
	n := 0
	for _, id := range servers {
		if ok(id) {
			n++
		}
	}
	return 2*n > len(servers)
}
