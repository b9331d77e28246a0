package peer

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/fields"
)

const (
	windowMin     = 4 << 10
	windowInitial = 64 << 10
	windowMax     = 16 << 20

	// queueTarget is the time that bytes may wait in sockets and routers, where nothing can overtake them. A long link
	// gets a quarter of its round trip instead, and an unsteady one a multiple of its jitter.
	queueTarget = 5 * time.Millisecond
	// narrowTarget replaces queueTarget below windowInitial. The queue is then in a slow link, where every hop of a
	// request waits for it, and not in a busy receiver, which needs a backlog to work in batches.
	narrowTarget = 2 * time.Millisecond
	// outlier bounds the effect of one late pong on the estimates of an idle link.
	outlier = 4 * queueTarget
	// congestedAfter is how long every sample must exceed the target before the window shrinks. A busy CPU delays some
	// samples, but a queue delays all of them.
	congestedAfter = 100 * time.Millisecond
	// rebaseAfter is the number of consecutive congested periods at windowMin after which the delay is attributed to
	// the path, because this server's bytes cannot be its cause.
	rebaseAfter = 3

	// On a link that is long or pauses, the window is at least burstFactor times a burst of the last burstFor.
	burstFactor = 4
	burstFor    = time.Second
	longFrom    = burstFactor * queueTarget // a round trip
	pauseFrom   = 100 * time.Millisecond    // half of TCP's shortest retransmission timeout
)

// probe is the payload of a ping. The pong returns it, followed by the time of its arrival on the receiver's clock.
//
//	| sent 8 | offset 8 | load 8 | [arrived 8] |
type probe struct {
	sent   time.Duration // on the window's clock
	offset int64         // bytes that precede the ping on its connection
	load   int64         // bytes that were sent on the link just before it; 0 in a periodic ping
}

const probeBytes = 24

func (p probe) appendTo(b []byte) []byte {
	for _, n := range [...]int64{int64(p.sent), p.offset, p.load} {
		b = binary.LittleEndian.AppendUint64(b, uint64(n))
	}
	return b
}

func decodePong(payload []byte) (p probe, arrived time.Duration, ok bool) {
	r := fields.Reader{B: payload}
	p = probe{sent: time.Duration(r.Uint64()), offset: int64(r.Uint64()), load: int64(r.Uint64())}
	arrived = time.Duration(r.Uint64())
	return p, arrived, !r.Bad
}

// window is the number of unconfirmed bytes that the lanes to one server may have: enough to fill the link, and too few
// to build a queue in it. It grows and shrinks with the time that pings spend in queues.
// The lanes share one window, because each would take the others' queue for distance.
// See docs/dev/adr/0068-bulk-traffic-yields.md.
type window struct {
	origin time.Time
	bytes  atomic.Int64 // written under mu
	used   atomic.Int64 // the unconfirmed bytes of all lanes

	mu        sync.Mutex
	measured  bool
	roundTrip baseline
	oneWay    baseline      // includes the offset between the two clocks
	forward   time.Duration // moving average of the queue on the way to the peer
	jitter    time.Duration // the usual delay above the baseline that this server does not cause
	loadedAt  time.Duration // of the last sample with a load
	shrunkTo  int64         // the size that the last congested period called for
	shrunkAt  time.Duration
	floor     int64 // see burstFactor
	floorAt   time.Duration

	// The current run of samples above the target.
	highSince time.Duration
	lowest    time.Duration // its shortest queue; 0 if there is no run
	futile    int           // see rebaseAfter
}

// burst counts the bytes of one connection that reached the peer almost at once. A narrow link spaces its bytes out, so
// a large burst shows that they were delayed by distance or by a pause, which a smaller window would not shorten.
type burst struct {
	began time.Duration // on the receiver's clock
	bytes int64
}

// add records the arrival of a ping. The bytes before a burst's first ping do not count, because they may have taken
// any time.
func (b *burst) add(arrived time.Duration, bytes int64, span time.Duration) {
	if arrived-b.began > span {
		*b = burst{began: arrived}
	} else {
		b.bytes += bytes
	}
}

// baseline estimates a delay without any queue.
type baseline struct{ delay time.Duration }

// excess returns the part of a sample that was spent in queues. The estimate falls quickly. It rises slowly, and only
// while the link is idle.
func (b *baseline) excess(sample time.Duration, idle bool) time.Duration {
	d := sample - b.delay
	if d < 0 {
		b.delay += d / 2
	} else if idle {
		b.delay += min(d, outlier) / 8
	}
	return max(d, 0)
}

func newWindow() *window {
	w := &window{origin: time.Now()}
	w.reset()
	return w
}

func (w *window) now() time.Duration { return time.Since(w.origin) }
func (w *window) size() int64        { return w.bytes.Load() }

// reset forgets the measurements. A new connection may take another path, or lead to a process with another clock.
func (w *window) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bytes.Store(windowInitial)
	w.measured, w.lowest, w.futile, w.floor = false, 0, 0, 0
}

// observe adjusts the window to a pong, which has confirmed that many more bytes. b belongs to its connection.
func (w *window) observe(p probe, arrived time.Duration, confirmed int64, b *burst) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now, size := w.now(), w.size()
	rtt, oneWay := max(now-p.sent, time.Microsecond), arrived-p.sent
	if !w.measured {
		w.measured, w.roundTrip.delay, w.oneWay.delay, w.forward = true, rtt, oneWay, 0
	}
	idle := p.load == 0 && now-w.loadedAt > pingEvery
	both, forward := w.roundTrip.excess(rtt, idle), w.oneWay.excess(oneWay, idle)
	if idle { // The link's former rate becomes uncertain.
		w.bytes.Store(max(size-size/16, min(size, windowInitial)))
		w.jitter += (min(both, outlier) - w.jitter) / 8
		w.lowest = 0
	}
	// A steady flow sets a floor below what a long link holds, so it cannot keep an overestimated round trip in place.
	b.add(arrived, confirmed, max(queueTarget, w.roundTrip.delay/(burstFactor+2)))
	if p.load == 0 {
		return
	}
	w.loadedAt = now
	// With traffic in both directions, the queue swings from one to the other, and only their sum is steady. It counts
	// as far as this direction contributes to it, so that the peer's bulk traffic does not close this window.
	w.forward += (forward - w.forward) / 16
	queue := min(both, 2*max(forward, w.forward))
	switch target := w.target(); {
	case queue < target:
		// The link carried load bytes in rtt. A traffic shaper lets a short burst pass at any rate, so the window at
		// most doubles in a round trip.
		fits := int64(float64(min(p.load, size)) * float64(rtt+target-queue) / float64(rtt))
		w.bytes.Store(max(size, min(fits, size+confirmed, windowMax)))
		w.lowest, w.futile = 0, 0
	case p.sent < w.shrunkAt: // The sample describes the former window.
	case w.lowest == 0:
		w.highSince, w.lowest = now, queue
	default:
		w.lowest = min(w.lowest, queue)
		if now-w.highSince >= congestedAfter {
			w.shrink(now, rtt-queue, target/2)
		}
	}
	w.applyFloor(now, both, b.bytes)
}

// applyFloor keeps the window open for a burst that arrived late by the given time. A burst that is later than
// burstFor sets no floor, so a floor cannot sustain a queue of that length.
func (w *window) applyFloor(now, late time.Duration, burstBytes int64) {
	if now-w.floorAt > burstFor {
		w.floor = 0
	}
	floor := min(burstFactor*burstBytes, windowMax)
	paused := late >= pauseFrom && late < burstFor
	// A narrow link that forwards in large chunks delivers bursts too, but late by the time that each chunk takes.
	longAndWide := w.roundTrip.delay >= longFrom && late < w.roundTrip.delay/burstFactor
	if floor >= w.floor && (paused || longAndWide) {
		w.floor, w.floorAt = floor, now
	}
	w.bytes.Store(max(w.size(), w.floor))
}

// target returns the acceptable time in queues.
func (w *window) target() time.Duration {
	least := queueTarget
	if w.size() < windowInitial {
		least = narrowTarget
	}
	return max(least, w.roundTrip.delay/4, 4*w.jitter)
}

// shrink ends a congested period with the window that should leave the given queue.
func (w *window) shrink(now, emptyRTT, queue time.Duration) {
	if size := w.size(); size > windowMin {
		share := float64(emptyRTT+queue) / float64(emptyRTT+w.lowest)
		// A queue of this server's own would have ended with the last reduction, and the window would have grown again.
		if size <= w.shrunkTo+w.shrunkTo/16 {
			w.jitter = min(w.jitter+queue/4, outlier)
		} else {
			w.jitter -= w.jitter / 8
		}
		w.shrunkTo = int64(float64(size) * share)
		w.bytes.Store(max(w.shrunkTo, size/4, windowMin))
	} else {
		w.futile++
		if w.futile == rebaseAfter {
			w.measured, w.futile = false, 0
		}
	}
	w.shrunkAt, w.lowest = now, 0
}
