package host

import (
	"encoding/binary"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/planted"
)

const (
	// clockTolerance is how far this server's wall clock may be from the majority's and still be used.
	clockTolerance = 500 * time.Millisecond
	// clockWindow is how long samples of a peer's clock are collected. The highest sample is kept; see peerClock.
	clockWindow = 2 * time.Second
	// clockMemory is how long the clock of an unreachable peer still counts toward the median.
	clockMemory = 10 * time.Minute
	// clockAloneAfter is how long a starting server waits for a peer before it trusts its own clock.
	clockAloneAfter = 3 * time.Second
	// clockWarnAfter is how long the local clock must disagree with the majority before a warning is logged.
	clockWarnAfter = 3 * clockWindow
)

// Clock provides the wall time that the majority of servers agrees on (ADR 23). It returns the local wall clock
// while that is close to the median of all servers' clocks, and the median otherwise. Peers' clocks are extrapolated
// with the local monotonic clock, so a jump of the local wall clock is detected immediately.
//
// A clock is represented by its base: its wall time minus the local monotonic time.
type Clock struct {
	wall   func() int64
	epoch  time.Time
	logger *slog.Logger

	median   atomic.Pointer[int64] // base of the majority's clock; nil without peers
	compared atomic.Bool           // a peer was met, or there is none to wait for
	skew     atomic.Int64          // see Cluster.ClockSkew

	mu        sync.Mutex
	peers     map[uint64]*peerClock
	confirmed bool          // two clocks have agreed on the median
	offSince  time.Duration // monotonic time since which the local clock disagrees; 0 if it agrees
}

// peerClock estimates the offset (base) of a peer's wall clock from the local monotonic clock. Network delay can only
// make the peer's clock appear earlier, so the estimate is the highest sample of the current and the previous
// clockWindow.
type peerClock struct {
	current, previous int64
	windowAt, heardAt time.Duration
}

func newClusterClock(o *Options) *Clock {
	c := &Clock{wall: o.WallClock, epoch: time.Now(), logger: o.Logger, peers: make(map[uint64]*peerClock)}
	c.compared.Store(o.Route == nil)
	return c
}

// Now returns the cluster's wall time in Unix nanoseconds.
func (c *Clock) Now() int64 {
	wall, median := c.wall(), c.median.Load()
	if median == nil || planted.OwnClockTrusted.On() {
		return wall
	}
	if agreed := *median + int64(time.Since(c.epoch)); !near(wall, agreed) {
		return agreed
	}
	return wall
}

// Latest returns the highest wall time among this server and its peers. Unlike Now, it needs no majority. If restoring
// a VM snapshot has set the local clock back, one peer is enough to correct the result.
func (c *Clock) Latest() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	latest, at := c.wall(), int64(time.Since(c.epoch))
	for _, p := range c.peers { // order: a maximum
		latest = max(latest, p.current+at)
	}
	return latest
}

// Settled reports whether the cluster clock may be used to timestamp commands. It is false just after a start, because
// the local clock may be wrong and has not been compared with a peer's yet.
func (c *Clock) Settled() bool {
	return c.compared.Load() || time.Since(c.epoch) > clockAloneAfter
}

// AppendSample appends the local wall time to a liveness frame.
func (c *Clock) AppendSample(b []byte) []byte { return binary.AppendVarint(b, c.wall()) }

// ReceiveSample records the wall time in a peer's liveness frame.
func (c *Clock) ReceiveSample(server uint64, payload []byte) {
	if wall, n := binary.Varint(payload); n > 0 {
		c.Observe(server, wall)
	}
}

// ObserveHandshake records the wall time from a peer's handshake (0 if absent). Samples from the peer's previous
// connection are dropped, because it may have restarted with a different clock.
func (c *Clock) ObserveHandshake(server uint64, wall int64) {
	c.mu.Lock()
	delete(c.peers, server)
	c.mu.Unlock()
	if wall != 0 {
		c.Observe(server, wall)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.vote()
	c.compared.Store(true)
}

// Observe records a sample of a peer's wall clock.
func (c *Clock) Observe(server uint64, wall int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := time.Since(c.epoch)
	base := wall - int64(at)
	p := c.peers[server]
	switch {
	case p == nil:
		p = &peerClock{current: base, previous: base, windowAt: at}
		c.peers[server] = p
	case at-p.windowAt >= clockWindow:
		p.current, p.previous, p.windowAt = base, p.current, at
	default:
		p.current = max(p.current, base)
	}
	p.heardAt = at
}

// vote recomputes the median. The caller holds mu.
func (c *Clock) vote() {
	at := time.Since(c.epoch)
	bases := []int64{c.wall() - int64(at)}
	for server, p := range c.peers { // order: sorted below
		if at-p.heardAt > clockMemory {
			delete(c.peers, server)
			continue
		}
		bases = append(bases, max(p.current, p.previous))
	}
	if len(bases) == 1 {
		c.median.Store(nil)
		return
	}
	slices.Sort(bases)
	// With an even number of clocks there are two medians. Prefer the one closer to the previous median. If no two
	// clocks have ever agreed on a median, prefer the earlier time, so that no key expires too soon.
	median, upper := bases[(len(bases)-1)/2], bases[len(bases)/2]
	if last := c.median.Load(); last != nil && c.confirmed && Distance(upper, *last) < Distance(median, *last) {
		median = upper
	}
	agreeing := 0
	for _, b := range bases {
		if near(b, median) {
			agreeing++
		}
	}
	c.confirmed = c.confirmed || agreeing > 1
	c.median.Store(&median)
}

// Tick recomputes the median. It logs when the local clock has disagreed with the median for clockWarnAfter, and when
// it agrees again.
func (c *Clock) Tick() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.vote()
	at, median := time.Since(c.epoch), c.median.Load()
	own := c.wall() - int64(at)
	switch {
	case median == nil || near(own, *median):
		c.offSince = 0
		if c.skew.Swap(0) != 0 {
			c.logger.Info("Wall clock agrees with the cluster again")
		}
	case c.offSince == 0:
		c.offSince = at
	case at-c.offSince > clockWarnAfter:
		if skew := own - *median; c.skew.Swap(skew) == 0 {
			c.logger.Warn("Wall clock disagrees with the majority of servers; using the majority's time. Check time synchronization",
				"skew", time.Duration(skew).Round(time.Millisecond))
		}
	}
}

// ClockSkew is how far this server's wall clock is ahead of the majority's, or 0 while they agree.
func (h *Host) ClockSkew() time.Duration { return time.Duration(h.Clock.skew.Load()) }

func near(a, b int64) bool { return Distance(a, b) <= int64(clockTolerance) }

// Distance returns the absolute difference of two times.
func Distance(a, b int64) int64 { return max(a-b, b-a) }
