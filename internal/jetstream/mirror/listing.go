package mirror

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// detail is how much of each message a reader needs.
type detail uint8

const (
	withValues detail = iota
	withoutValues
	sequencesOnly
)

// listing reads a mirror's origin without its values, independently of the copier's reader. It blocks.
type listing struct {
	c      *copier
	origin uint64 // the id of the origin stream
	wake   chan struct{}
	detail detail
	feed   *consumer.PageCursor // nil: only stored messages are read
}

// run passes each page from sequence next on to visit, until visit is done or the origin, having reached limit, has no
// more. It returns the sequence that it has reached.
func (l listing) run(next, limit uint64, visit func(pg *page, from uint64) (done bool, err error)) (through uint64, err error) {
	from, group, closeOrigin, err := l.open()
	if err != nil {
		return 0, err
	}
	defer closeOrigin()
	for moved := time.Now(); ; {
		pg, err := from.page(l.c.filters, next)
		if err != nil {
			return 0, err
		}
		if group() != l.origin {
			return 0, stream.ErrOriginReplaced
		}
		if pg.taken != nil {
			pg.taken()
		}
		switch done, err := visit(&pg, next); {
		case done, err != nil, pg.through >= limit && (pg.current || pg.newest == pg.through):
			return pg.through, err
		case pg.through >= next:
			next, moved = pg.through+1, time.Now()
		case (pg.current || l.c.source.Here()) && time.Since(moved) > pruneIdleMax:
			return 0, errOriginBehind
		}
		from.settled(next-1, next-1)
		var idle time.Duration
		if len(pg.msgs) == 0 {
			idle = from.idle()
		}
		if !l.c.wait(l.wake, idle) {
			return 0, errOriginSilent
		}
	}
}

// state describes the origin as of now. A consumer that this needs starts at sequence next.
func (l listing) state(next uint64) (*api.OriginState, error) {
	from, _, closeOrigin, err := l.open()
	if err != nil {
		return nil, err
	}
	defer closeOrigin()
	if _, err := from.page(l.c.filters, next); err != nil {
		return nil, err
	}
	return from.state(0)
}

// open returns the reader. The group function gives the origin's current id, which changes if the stream is deleted and
// created again.
func (l listing) open() (from originReader, group func() uint64, closeOrigin func(), err error) {
	c := l.c
	if !c.source.Here() {
		o := &pushedOrigin{c: c, wake: func() { loop.Wake(l.wake) }, keysOnly: true, listsFeed: l.feed != nil, recorded: l.origin}
		return o, func() uint64 { return o.group(l.origin) }, func() { o.close(true) }, nil
	}
	cs := c.to.svc.cluster.Stream(c.to.stream.Account(), c.source.Name)
	if cs == nil {
		return nil, nil, nil, errOriginSilent
	}
	switch m := cs.UsableMachine(); {
	case m != nil:
		from = localOrigin{Stream: m, detail: l.detail, feed: l.feed}
	case c.to.svc.requests == nil:
		return nil, nil, nil, cluster.ErrUnavailable
	default:
		from = &remoteOrigin{svc: c.to.svc, stream: cs, done: c.done, detail: l.detail, feed: l.feed}
	}
	return from, func() uint64 { return cs.Assignment().Group }, func() {}, nil
}

// wait returns after a signal or a duration. It returns false if the copier is closed.
func (c *copier) wait(signal <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-c.done:
		return false
	case <-signal:
	case <-timer.C:
	}
	return true
}
