package placement

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// Move takes one replica of a stream to another server.
type Move struct {
	Stream   *api.LayoutStream
	From, To *api.LayoutServer
	Bytes    uint64
	Reason   string // one of the constants below
}

// The reasons for a move.
const (
	ReasonTags = "tags" // the server's tags do not allow the replica
	ReasonZone = "zone" // the replica shares its zone with another one, or has none
	ReasonLoad = "load"
)

// Balancing ignores a size difference between two servers unless it exceeds both thresholds. Otherwise every run would
// find new moves.
const (
	noiseBytes    = 256 << 10
	noiseFraction = 0.1 // of the larger server's bytes
)

// balancer is the state of one plan.
type balancer struct {
	Layout
	streams                []movable
	count, bytes           []float64 // by server
	countTotal, bytesTotal float64
	moves                  []Move
}

// movable is a stream whose replicas may be moved.
type movable struct {
	*api.LayoutStream
	size    uint64
	holders []int
	allowed [][]int // destinations, for each holder
}

// Balance plans moves that first repair broken placement rules and then even out replica count and bytes over the live
// servers. The moves must be made in order. Streams that are moving or degraded are left alone.
//
// Each load-balancing move lowers the sum of squares of the servers' shares of replicas and of bytes. Planning
// therefore terminates, and planning again after the moves yields nothing.
func (l Layout) Balance(size func(*api.LayoutStream) uint64) []Move {
	b := &balancer{Layout: l, count: make([]float64, len(l.Servers)), bytes: make([]float64, len(l.Servers)), bytesTotal: 4 * noiseBytes}
	for i := range l.Streams {
		b.add(&l.Streams[i], size(&l.Streams[i]))
	}
	for i := range b.streams {
		for b.repair(&b.streams[i]) {
		}
	}
	for b.even() {
	}
	return b.moves
}

// Stuck returns the replicas that the plan leaves on a server whose tags do not allow them. Each is returned as a Move
// without a destination.
func (l Layout) Stuck(plan []Move) []Move {
	var stuck []Move
	for i := range l.Streams {
		s := &l.Streams[i]
		for _, holder := range l.holders(s) {
			from := &l.Servers[holder]
			if !l.rules(s).Accepts(from.Tags) && !slices.ContainsFunc(plan, func(m Move) bool { return m.Stream == s && m.From == from }) {
				stuck = append(stuck, Move{Stream: s, From: from, Reason: ReasonTags})
			}
		}
	}
	return stuck
}

func (b *balancer) add(s *api.LayoutStream, size uint64) {
	m := movable{LayoutStream: s, size: size, holders: b.holders(s)}
	for _, server := range m.holders {
		b.count[server]++
		b.bytes[server] += float64(size)
		b.countTotal++
		b.bytesTotal += float64(size)
	}
	if !s.Moving && len(b.liveAmong(m.holders)) == len(s.Servers) {
		b.findDestinations(&m)
		b.streams = append(b.streams, m)
	}
}

// findDestinations lists the servers that each replica of a stream may move to. A move must not put a replica in a zone
// with more of the stream's other replicas than its current zone has. The exception is a replica that has to move
// because its server's tags violate the placement rules.
func (b *balancer) findDestinations(m *movable) {
	m.allowed = m.allowed[:0]
	r := b.rules(m.LayoutStream)
	for _, from := range m.holders {
		all := b.destinations(r, m.holders, from)
		if r.Accepts(b.Servers[from].Tags) {
			all = slices.DeleteFunc(all, func(to int) bool { return b.crowding(m, from, to) > b.crowding(m, from, from) })
		}
		m.allowed = append(m.allowed, all)
	}
}

// crowding counts the stream's replicas in the zone of server b.Servers[at], other than the one on b.Servers[from].
func (b *balancer) crowding(m *movable, from, at int) (n int) {
	r := b.rules(m.LayoutStream)
	zone := r.Zone(b.Servers[at].Tags)
	if zone == "" && r.Strict() {
		return len(m.holders)
	}
	for _, other := range m.holders {
		if other != from && r.Zone(b.Servers[other].Tags) == zone {
			n++
		}
	}
	return n
}

// repair moves one replica that violates a placement rule to the least loaded server that satisfies the rule. It
// reports whether it moved one.
func (b *balancer) repair(m *movable) bool {
	for i, from := range m.holders {
		reason, allowed := ReasonTags, m.allowed[i]
		if b.rules(m.LayoutStream).Accepts(b.Servers[from].Tags) {
			reason = ReasonZone
			allowed = slices.DeleteFunc(slices.Clone(allowed), func(to int) bool { return b.crowding(m, from, to) == b.crowding(m, from, from) })
		}
		best := -1
		for _, to := range allowed {
			if best < 0 || b.crowding(m, from, to) <= b.crowding(m, from, best) && b.gain(m, from, to) > b.gain(m, from, best) {
				best = to
			}
		}
		if best >= 0 {
			b.move(m, i, best, reason)
			return true
		}
	}
	return false
}

// even plans the one replica move that improves the balance most. It returns false if no move is worthwhile.
func (b *balancer) even() bool {
	var best *movable
	var replica, dest int
	gain := 0.0
	for s := range b.streams {
		m := &b.streams[s]
		for i, from := range m.holders {
			for _, to := range m.allowed[i] {
				if g := b.gain(m, from, to); g > gain && b.worthwhile(m, from, to) {
					best, replica, dest, gain = m, i, to, g
				}
			}
		}
	}
	if best != nil {
		b.move(best, replica, dest, ReasonLoad)
	}
	return best != nil
}

// gain scores how much a move improves the balance. The imbalance is a sum of squares, over each server's fraction of
// all replicas and its fraction of all bytes. The score is half the amount by which the move lowers that sum.
func (b *balancer) gain(m *movable, from, to int) float64 {
	size := float64(m.size)
	return (b.count[from]-b.count[to]-1)/(b.countTotal*b.countTotal) + size*(b.bytes[from]-b.bytes[to]-size)/(b.bytesTotal*b.bytesTotal)
}

// worthwhile reports whether a move evens out two servers' replica counts, or noticeably narrows the difference in
// their stored bytes.
func (b *balancer) worthwhile(m *movable, from, to int) bool {
	gap, size := b.bytes[from]-b.bytes[to], float64(m.size)
	narrowed := 2 * min(size, gap-size)
	return b.count[from]-b.count[to] > 1 || gap > max(noiseBytes, noiseFraction*b.bytes[from]) && narrowed > gap/100
}

func (b *balancer) move(m *movable, replica, to int, reason string) {
	from := m.holders[replica]
	b.moves = append(b.moves, Move{Stream: m.LayoutStream, From: &b.Servers[from], To: &b.Servers[to], Bytes: m.size, Reason: reason})
	b.count[from]--
	b.count[to]++
	b.bytes[from] -= float64(m.size)
	b.bytes[to] += float64(m.size)
	m.holders[replica] = to
	b.findDestinations(m)
}
