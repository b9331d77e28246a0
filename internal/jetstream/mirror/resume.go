package mirror

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// Whenever a copier starts, or reconnects to its origin, it checks that the origin continues what it has copied. If the
// copy is beyond the branch of the origin's history, a source resumes at the branch. A mirror cannot, so it stops and
// keeps its data. It checks again regularly, because a restore may bring the lost writes back.

// resumption is a copier's knowledge of its origin's history. The turn that is running owns it.
type resumption struct {
	checked   bool             // the origin continues the copy
	origin    *api.OriginState // as of that check; nil if the origin's server reports none
	follow    *stream.Follow   // must be applied before anything is copied; nil if the record is current
	following bool             // it is in flight

	pause     time.Duration // between the checks of a mirror that has stopped
	notBefore time.Time
}

const stoppedPauseMax = 8 * time.Second

var (
	errNotYet = errors.New("waiting for the origin stream") // its reader wakes the copier
	errAgain  = errors.New("the origin stream has a new consumer")

	errOriginRestoring = api.ErrMirrorConsumerSetup.With("the origin stream is being restored")
)

// diverged returns the error of a mirror that holds what its origin does not.
func diverged(evidence string) *api.Error {
	return api.ErrMirrorConsumerSetup.With(api.MirrorDiverged + ": " + evidence)
}

// recheck makes the copier check its origin before it copies more.
func (c *copier) recheck() {
	c.aligned, c.checked, c.read, c.feed.placed = false, false, nil, false
	c.catchUp.through, c.catchUp.keep, c.catchUp.unfit = 0, nil, forecastInputs{}
	c.described.notBefore = time.Time{}
	c.pruner.caughtUp(c.group, 0) // The keys that the origin lacks may be lost writes.
}

// interrupted reports whether a page may not continue the previous one.
func (c *copier) interrupted(pg *page) bool {
	return pg.reconnected || pg.history != "" && (c.origin == nil || pg.history != c.origin.History.ID)
}

// copied is what a stream has recorded about one origin.
type copied struct {
	stream.Followed
	origin, seq uint64
	newest      storage.Message // of a mirror; zero if it cannot be compared with the origin
	events      []api.FeedEvent // what the origin's feed reports since then
}

func (c *copier) copiedInto(target *stream.Stream) (p copied, err error) {
	if p.origin, p.seq, err = target.SourcePosition(c.key); err != nil {
		return p, err
	}
	if p.Followed, err = target.Followed(c.key); err != nil || !c.mirror {
		return p, err
	}
	p.seq = target.State().LastSeq
	if !c.checked && c.source.Consumer == nil {
		p.newest, _, err = target.Last(">")
	}
	return p, err
}

// resume returns the origin's sequence after which copying continues, and plans the record of it in c.follow.
func (c *copier) resume(target *stream.Stream, from originReader) (seq uint64, err error) {
	p, err := c.copiedInto(target)
	if err != nil {
		return 0, err
	}
	if !c.checked {
		start := p.newest.Seq
		if start == 0 && p.seq > 0 {
			start = p.seq + 1
		}
		c.probeFeed(&p, start)
		if c.origin, err = from.state(start); err != nil {
			return 0, err
		}
	}
	switch seq = p.seq; {
	case !c.mirror:
		seq = c.resumeSource(&p)
	case !c.checked:
		if err := c.checkMirror(target, from, &p); err != nil {
			return 0, err
		}
	}
	f := &stream.Follow{Source: c.key, Origin: c.group, Prev: p.seq, Seq: seq}
	outdated := p.origin != 0 && p.origin != c.group || seq != p.seq || p.Diverged != ""
	if c.origin != nil {
		f.History = c.origin.History
		outdated = outdated || p.History == nil || p.History.ID != f.History.ID
	}
	outdated = c.placeFeed(&p, seq, &f.Followed) || outdated
	c.follow = nil
	if outdated {
		c.follow = f
	}
	return seq, nil
}

// shared returns the sequence up to which the origin has the history that was copied; see api.History.Shared.
func (c *copier) shared(p *copied) (seq uint64, exact bool) {
	o, was, same := c.origin, p.History, p.origin == c.group
	if o != nil && was == nil && same { // An earlier release copied it.
		first := api.FirstHistory(o.Created)
		if slices.ContainsFunc(o.History.Ancestors, func(h api.History) bool { return h.ID == first.ID }) {
			was = first
		}
	}
	switch {
	case o == nil || was == nil:
		if !same && p.origin > api.OriginUnknown {
			return 0, true
		}
	case o.Copy && o.History.Cause == api.CauseMemoryLost && !was.Time.Before(o.Created):
		// The origin is a mirror that copies the same messages again.
	case o.History.Parent == was.ID && o.History.Skipped >= api.RevisionJump && p.seq >= o.History.Branch+o.History.Skipped:
		// The history began while a consumer was delivering.
	default:
		return o.History.Shared(was)
	}
	return math.MaxUint64, true
}

// resumeSource returns the position of a source in its origin's current history.
func (c *copier) resumeSource(p *copied) uint64 {
	shared, _ := c.shared(p)
	if o := c.origin; !c.checked && o != nil && !o.Copy {
		shared = min(shared, o.LastSeq) // Its disks may have been restored without a new history.
	}
	return min(p.seq, shared)
}

// record proposes c.follow.
func (c *copier) record() {
	if f := c.follow; f.Seq < f.Prev {
		c.to.svc.opts.Logger.Warn("Source resumes at an earlier revision, because its origin has lost or replaced writes",
			"account", c.to.stream.Account(), "stream", c.to.stream.Name(), "origin", c.source.Name, "copied", f.Prev, "branch", f.Seq)
	}
	c.buf, c.follow, c.following = c.follow.Encode(), nil, true
	c.offer(c.prev)
}

// checkMirror returns an error unless the origin continues the mirror.
func (c *copier) checkMirror(target *stream.Stream, from originReader, p *copied) error {
	o, history := c.origin, ""
	if o != nil {
		history = o.History.ID
	}
	shared, exact := c.shared(p)
	branched, short := shared != math.MaxUint64, o != nil && o.LastSeq < p.seq
	switch {
	case branched && o == nil:
		return c.stop(stream.ErrOriginReplaced)
	case p.seq == 0:
		return nil
	case shared < p.seq && (short || p.newest.Seq <= shared):
		return c.stop(beyondBranch(o.History, shared, p.seq))
	case p.Diverged != "" && (short || branched && p.DivergedFrom == history):
		return c.stop(diverged(p.Diverged))
	case short && o.Copy:
		return c.stop(unreadable(errOriginBehind))
	case short:
		return c.stopWith(p, history, fmt.Sprintf("the origin stream ends at sequence %d, but the mirror is at %d", o.LastSeq, p.seq))
	}
	pushed := c.pushed.Load()
	comparable := p.newest.Seq != 0 && (pushed == nil || !pushed.durable) // Such an origin removes what was copied.
	proven := false
	if comparable {
		var err error
		if proven, err = c.hasMessage(from, p); err != nil {
			return err
		}
	}
	switch {
	case !proven && shared < p.seq:
		return c.stop(beyondBranch(o.History, shared, p.seq))
	case !proven && p.Diverged != "":
		return c.stop(diverged(p.Diverged))
	case !comparable, proven && (!branched || c.pruner == nil):
		return nil
	}
	evidence, err := (&comparison{c: c, target: target, copied: p, branched: branched, inexact: !exact}).run()
	if err == nil && evidence != "" {
		return c.stopWith(p, history, evidence)
	}
	return err
}

func beyondBranch(h *api.History, branch, seq uint64) *api.Error {
	if h.Cause == api.CauseCreate && branch == 0 {
		return stream.ErrOriginReplaced
	}
	return diverged(fmt.Sprintf("the origin's history (%s) branched at revision %d, but the mirror is at %d", h.Cause, branch, seq))
}

// stopWith stops the mirror, and records the evidence. If that fails, the next check tries again.
func (c *copier) stopWith(p *copied, history, evidence string) error {
	c.follow = &stream.Follow{Source: c.key, Origin: p.origin, Prev: p.seq, Seq: p.seq, Followed: p.Followed}
	c.follow.Diverged, c.follow.DivergedFrom = evidence, history
	c.record()
	return c.stop(diverged(evidence))
}

// stop delays the next check of a mirror that cannot continue, and returns why.
func (c *copier) stop(why *api.Error) error {
	if c.pause == 0 {
		c.to.svc.opts.Logger.Warn("Mirror has stopped and keeps its data",
			"account", c.to.stream.Account(), "stream", c.to.stream.Name(), "origin", c.source.Name, "error", why.Description)
	}
	c.pause = min(max(2*c.pause, copyRetry), stoppedPauseMax)
	c.notBefore = time.Now().Add(c.pause)
	if o := c.pushed.Load(); o != nil {
		o.end()
	}
	return why
}

// hasMessage reports whether the origin still has the mirror's newest message. It also sets p.events.
func (c *copier) hasMessage(from originReader, p *copied) (bool, error) {
	own := &p.newest
	pg, err := from.page(c.filters, own.Seq)
	switch p.events = pg.events; {
	case err != nil:
		return false, err
	case pg.reconnected:
		return false, errAgain
	case len(pg.msgs) > 0:
		return pg.msgs[0].Seq == own.Seq && c.sameTime(own, &pg.msgs[0]), nil
	case pg.through >= own.Seq:
		return false, nil
	case pg.current:
		return false, errOriginBehind
	}
	return false, errNotYet
}

// sameTime reports whether the mirror's message can be a copy of the origin's. A copy from nats-server may be later,
// because times there need not increase. A revision that is issued again is always later than the lost one.
func (c *copier) sameTime(own, origin *storage.Message) bool {
	return own.Time == origin.Time || c.origin == nil && own.Time > origin.Time
}
