package spool

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// gate grants leases on a share of memory, in the order of the requests. An owner that has a lease must leave a third
// of its own bytes free, and does not delay other owners.
type gate struct {
	limit int64

	mu       sync.Mutex
	total    int64
	held     map[string]int64 // by owner
	waiting  []*lease
	arriving map[*lease]struct{} // granted, and their payload is incomplete
}

// lease is a request for memory, and then the right to use it.
type lease struct {
	gate    *gate
	owner   string
	bytes   int64
	granted chan struct{} // closed with the grant; nil if there was no wait

	abort    func()       // nil if the payload is complete from the start
	since    time.Time    // of the grant
	progress atomic.Int64 // the time from since to the last read
}

func newGate(limit int64) *gate {
	return &gate{limit: limit, held: make(map[string]int64), arriving: make(map[*lease]struct{})}
}

// request returns a lease, which is valid immediately unless it has a channel to wait for.
func (g *gate) request(owner string, bytes int, abort func()) *lease {
	l := &lease{gate: g, owner: owner, bytes: int64(bytes), abort: abort}
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waiting) == 0 && g.fits(l) {
		g.grant(l)
		return l
	}
	l.granted, g.waiting = make(chan struct{}), append(g.waiting, l)
	g.grantWaiting()
	return l
}

// fits lets one lease that is larger than half of the share exceed it. g.mu is held.
func (g *gate) fits(l *lease) bool {
	free, held := g.limit-g.total, g.held[l.owner]
	if held == 0 {
		return min(l.bytes, g.limit/2) <= free
	}
	return l.bytes+held/3 <= free
}

func (g *gate) grant(l *lease) {
	g.total += l.bytes
	g.held[l.owner] += l.bytes
	l.since = time.Now()
	if l.abort != nil {
		g.arriving[l] = struct{}{}
	}
}

func (g *gate) grantWaiting() {
	full, passed := false, make(map[string]bool)
	g.waiting = slices.DeleteFunc(g.waiting, func(l *lease) bool {
		switch {
		case full || passed[l.owner]:
		case g.fits(l):
			g.grant(l)
			close(l.granted)
			return true
		default:
			full, passed[l.owner] = g.held[l.owner] == 0, true
		}
		return false
	})
}

// arrived records that the lease no longer depends on its sender.
func (l *lease) arrived() {
	l.gate.mu.Lock()
	defer l.gate.mu.Unlock()
	delete(l.gate.arriving, l)
}

// release ends a lease or withdraws the request. It must be called once.
func (l *lease) release() {
	g := l.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if l.since.IsZero() {
		g.waiting = slices.DeleteFunc(g.waiting, func(other *lease) bool { return other == l })
	} else {
		delete(g.arriving, l)
		g.total -= l.bytes
		g.held[l.owner] -= l.bytes
		if g.held[l.owner] == 0 {
			delete(g.held, l.owner)
		}
	}
	if len(g.waiting) > 0 {
		g.grantWaiting()
	}
}

// heldBySlowSenders reports whether a quarter of the share waits for senders that take longer than slowAfter.
func (g *gate) heldBySlowSenders() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	var bytes int64
	now := time.Now()
	for l := range g.arriving { // order: a sum
		if now.Sub(l.since) >= slowAfter {
			bytes += l.bytes
		}
	}
	return bytes >= g.limit/4
}

// abortStalled ends the uploads that have received nothing for stalledAfter.
func (g *gate) abortStalled() {
	var stalled []*lease
	g.mu.Lock()
	for l := range g.arriving { // order: each is independent
		if time.Since(l.since)-time.Duration(l.progress.Load()) >= stalledAfter {
			stalled = append(stalled, l)
			delete(g.arriving, l)
		}
	}
	g.mu.Unlock()
	for _, l := range stalled {
		l.abort()
	}
}
