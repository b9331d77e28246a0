package progress

import (
	"slices"
	"time"
)

// Distance is never a fault. It only decides where leaders go.
const (
	// A leader whose round trip to its quorum has grown to remoteFrom transfers leadership to a voter whose round trip is
	// shorter by remoteFactor.
	remoteFrom   = 250 * time.Millisecond
	remoteFactor = 4

	// sameDistance is the difference in round trips that is ignored, so that leaders spread within a region.
	sameDistance = 2 * time.Millisecond
)

// roundTrips returns the known round trips between one server and the given ones, shortest first.
func (v *View) roundTrips(from uint64, servers []uint64) (all []time.Duration) {
	for _, to := range servers {
		l, _ := v.Of(from).link(to)
		if l.RoundTrip == 0 { // It has not measured the link yet.
			l, _ = v.Of(to).link(from)
		}
		if l.RoundTrip > 0 {
			all = append(all, l.RoundTrip)
		}
	}
	slices.Sort(all)
	return all
}

// Nearer reports whether a is clearly nearer than b to the servers of a group, on average.
func (v *View) Nearer(a, b uint64, servers []uint64) bool {
	mean := func(from uint64) (sum time.Duration) {
		all := v.roundTrips(from, servers)
		for _, d := range all {
			sum += d / time.Duration(len(all))
		}
		return sum
	}
	near := mean(a)
	return near > 0 && near+near/4+sameDistance < mean(b)
}

// CommitsSooner reports whether this server is far from the quorum of a group, and a peer is not.
func (v *View) CommitsSooner(peer uint64, servers []uint64) bool {
	own, other := v.roundTrips(v.Self, servers), v.roundTrips(peer, servers)
	last := len(servers)/2 - 1 // the acknowledgement that completes a quorum
	return last >= 0 && last < min(len(own), len(other)) && own[last] >= max(remoteFrom, remoteFactor*other[last])
}

// QuorumRoundTrip returns the network round trip from this server to the nearest quorum of a group that includes it. ok
// is false if too few links are measured.
func (v *View) QuorumRoundTrip(servers []uint64) (roundTrip time.Duration, ok bool) {
	peers := len(servers) / 2
	if peers == 0 {
		return 0, true
	}
	if all := v.roundTrips(v.Self, servers); len(all) >= peers {
		return all[peers-1], true
	}
	return 0, false
}
