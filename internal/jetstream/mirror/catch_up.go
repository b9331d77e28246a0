package mirror

import (
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// A full copy cannot replay its origin's changes, because the deletes that would make room follow the write that it has
// refused. It therefore lists the origin when that has changed. If the result fits, it copies only the revisions that it would
// still hold afterwards, and the markers of its own keys (ADR 28).

const (
	catchUpPauseMin = time.Second
	catchUpPauseMax = 10 * time.Second // unless a listing takes long; see pruneDuty
	catchUpIdle     = 30 * time.Minute // between listings while neither side changes
	catchUpKeysMax  = 1 << 20          // in a listing, beyond those that the copy holds

	// listingCostMax bounds the time per message that counts as work. The rest was spent waiting for an unreachable origin,
	// which is no reason for a longer pause.
	listingCostMax = 5 * time.Millisecond
)

// catchUp is the plan of a full copy. The turn that is running owns it.
type catchUp struct {
	through uint64   // the origin's revision at which it fits; 0 if there is no plan
	keep    []uint64 // the revisions to copy until then, in order

	pause     time.Duration
	notBefore time.Time
	unfit     forecastInputs // of the last listing, if the origin did not fit
	listed    time.Time
	messages  int // in the last listing
}

// pauseAfter returns the time until the next listing, given the duration of the last one.
func (u *catchUp) pauseAfter(took time.Duration) time.Duration {
	return max(u.pause, pruneDuty*min(took, time.Duration(u.messages)*listingCostMax))
}

// forecastInputs summarizes what a forecast depends on. It is zero if the origin's state is unknown.
type forecastInputs struct {
	lastSeq, msgs, retained uint64 // of the origin
	maxBytes                int64
	own                     stream.Usage
	config                  *api.StreamConfig
}

func (c *copier) forecastInputs(target *stream.Stream) forecastInputs {
	info := c.describeOrigin()
	if info == nil {
		return forecastInputs{}
	}
	in := forecastInputs{lastSeq: info.State.LastSeq, msgs: info.State.Msgs, maxBytes: info.Config.MaxBytes,
		own: target.Usage(), config: target.Config()}
	if info.Window != nil {
		in.retained = info.Window.Bytes
	}
	return in
}

// isFull reports whether the destination has refused the last message for lack of room.
func (c *copier) isFull() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.refused != nil && errors.Is(c.mu.refused, api.ErrStoreFailed)
}

// forgetRefusal ends the report of a full destination if an empty page shows that nothing is left to copy. The origin has
// then removed the refused message, so no successful proposal may follow.
func (c *copier) forgetRefusal(empty *page) {
	if !empty.current || len(c.units.held) > 0 || !c.quiet() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.mu.refused; r != nil && (errors.Is(r, api.ErrStoreFailed) || errors.Is(r, api.ErrInsufficientResources)) {
		c.mu.refused = nil
	}
}

// planCatchUp makes a plan if the destination is full and its origin fits. Otherwise the refusal remains the copy's error.
func (c *copier) planCatchUp(target *stream.Stream) {
	u := &c.catchUp
	if !c.isFull() {
		u.pause = 0
		if u.through != 0 && c.next > u.through && len(c.units.held) == 0 && c.quiet() {
			u.through, u.keep = 0, nil
		}
		return
	}
	pushed := c.pushed.Load()
	if time.Now().Before(u.notBefore) || !c.quiet() || !c.followsTerms() || target.Allowance() == nil || pushed != nil && pushed.durable {
		return
	}
	if c.detach(waitScan) != nil {
		return
	}
	u.pause = min(max(2*u.pause, catchUpPauseMin), catchUpPauseMax)
	inputs := c.forecastInputs(target)
	if inputs == u.unfit && inputs != (forecastInputs{}) && time.Since(u.listed) < catchUpIdle {
		u.notBefore = time.Now().Add(u.pause)
		return
	}
	var err error
	u.unfit, u.listed, u.messages = forecastInputs{}, time.Now(), 0
	u.keep, u.through, err = c.forecast(target)
	u.notBefore = time.Now().Add(u.pauseAfter(time.Since(u.listed)))
	log := c.to.svc.opts.Logger.With("account", c.to.stream.Account(), "stream", c.to.stream.Name(), "origin", c.source.Name)
	if err != nil {
		log.Debug("Failed to list the origin of a full mirror or source", "error", err)
	} else if u.through != 0 {
		log.Info("A full mirror or source skips superseded values, because its origin fits again", "revision", u.through)
	} else {
		u.unfit = inputs
	}
}

// forecast lists the origin, and returns a plan. through is 0 if the origin does not fit.
func (c *copier) forecast(target *stream.Stream) (keep []uint64, through uint64, err error) {
	f := &stream.Forecast{Config: target.Config()}
	l, first := c.forecastListing(target, f)
	limit, keysMax, hopeless := f.Config.MaxBytes, catchUpKeysMax+int(target.State().Msgs), false
	through, err = l.run(first, c.next, func(pg *page, _ uint64) (bool, error) {
		c.catchUp.messages += len(pg.msgs)
		for i := range pg.msgs {
			if !c.wants(&pg.msgs[i]) {
				continue
			}
			if err := c.addToForecast(target, f, pg.msgs[i]); err != nil {
				return false, err
			}
		}
		hopeless = len(f.Keys) > keysMax || c.mirror && f.Total.Values/2 > limit
		return hopeless, nil
	})
	if err != nil || hopeless {
		return nil, 0, err
	}
	c.excess.ceiling = nil
	var markers int64 // the bytes of those that the copy needs
	fits := func() bool { return f.Total.Against(limit) <= limit && c.mayGrowTo(target, f.Total.Stored, markers) }
	tight := !fits()
	for subj, history := range f.Keys { // order: sorted below
		// A deleted key that the copy has never had is the first thing to do without.
		deleted := tight && len(history) > 0 && history[len(history)-1].Markers > 0
		needless := deleted && !c.needsMarker(target, subj)
		for _, revision := range history {
			if needless {
				f.Total = f.Total.Minus(revision.Usage)
			} else if revision.Seq >= c.next {
				keep = append(keep, revision.Seq)
				if deleted && revision.Markers > 0 {
					markers += revision.Stored
				}
			}
		}
	}
	if !fits() {
		return nil, 0, nil
	}
	slices.Sort(keep)
	return keep, through, nil
}

// forecastListing returns what a forecast reads and from where, and sets its starting point. A source keeps what it has,
// and adds the rest of the feed. A mirror ends up with the keys that its origin stores.
func (c *copier) forecastListing(target *stream.Stream, f *stream.Forecast) (l listing, first uint64) {
	l = listing{c: c, origin: c.group, wake: make(chan struct{}, 1), detail: withoutValues}
	if c.far.Load() != nil {
		l.detail = withValues // A PageResponse has no sizes.
	}
	if !c.mirror {
		f.Total, f.Stored = target.Usage(), target.Revisions
		l.feed = &consumer.PageCursor{Mode: api.FeedMarkers, Since: c.feed.Since}
		return l, c.next
	}
	f.Keys = make(map[string][]stream.Weighed)
	return l, max(1, c.source.OptStartSeq)
}

// addToForecast adds one of the origin's messages as the destination would store it.
func (c *copier) addToForecast(target *stream.Stream, f *stream.Forecast, m storage.Message) error {
	if !c.source.Here() {
		m.Header, m.Omitted = cutSize(m.Header)
	}
	m = *c.asStored(target, m)
	if c.mirror && f.Config.MaxMsgsPerSubject != 1 && f.Config.MaxMsgsPerSubject != c.terms.rules.History {
		// The mirror may keep revisions that the origin no longer lists.
		if err := includeStored(target, f, m.Subject); err != nil || m.Seq < c.next {
			return err
		}
	}
	size := target.Weigh(&m)
	if target.Skips(&m) {
		size = stream.Usage{} // It stays in the plan, so that the destination reports it.
	}
	_, err := f.Add(&m, size)
	return err
}

// asStored returns one of the origin's messages with the subject and header that it has in the destination.
func (c *copier) asStored(target *stream.Stream, m storage.Message) *storage.Message {
	if !c.mirror {
		m.Header = target.SourcedHeader(stream.HeaderOfCopy(&m, c.key), c.key)
	}
	m.Subject, m.Header = c.subject(&m), stream.WithoutRollupAll(m.Header)
	return &m
}

// includeStored adds the destination's revisions of a key to a forecast, once.
func includeStored(target *stream.Stream, f *stream.Forecast, subj string) (err error) {
	if _, known := f.Keys[subj]; known {
		return nil
	}
	f.Keys[subj], err = target.Revisions(subj)
	for _, revision := range f.Keys[subj] {
		f.Total = f.Total.Plus(revision.Usage)
	}
	return err
}

// cutSize removes the size of the value from the header of a headers-only delivery. The server appends it.
func cutSize(block []byte) (rest []byte, size int) {
	const name = "Nats-Msg-Size"
	for field, value := range header.All(block) {
		if string(field) == name {
			size, _ = strconv.Atoi(string(value)) // The state machine still applies the limit to a wrong size.
		}
	}
	return header.Remove(block, name), max(size, 0)
}

// needsMarker reports whether the destination may have a revision of a key, or has skipped one.
func (c *copier) needsMarker(target *stream.Stream, subj string) (held bool) {
	err := target.View(func(r storage.Reader) { _, held = r.Subject(subj) })
	return held || err != nil || target.Lacks(c.key, subj)
}

// withoutSuperseded returns a page without the messages that the plan leaves out.
func (c *copier) withoutSuperseded(target *stream.Stream, pg page) *page {
	u := &c.catchUp
	if c.next > u.through {
		return &pg
	}
	pg.msgs = slices.DeleteFunc(slices.Clone(pg.msgs), func(m storage.Message) bool {
		if _, kept := slices.BinarySearch(u.keep, m.Seq); kept || m.Seq > u.through {
			return false
		}
		return !header.IsMarker(m.Header) || !c.needsMarker(target, c.subject(&m))
	})
	return &pg
}
