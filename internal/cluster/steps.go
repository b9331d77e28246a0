package cluster

import (
	"iter"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// A client's server proposes the first step of a purge or a delete by filter like any other command. The leader holds back
// the result, runs a page of further steps with several in flight, and returns one result for them all. See ADR 54.

// pageTime ends a page well before forward.ReplyTimeout and the timeouts of clients.
const pageTime = time.Second

// largePageSteps bounds a page that deletes large values.
const largePageSteps = 64

// page runs the steps that follow a first step, whose waiter it wraps. It proposes them only in the first step's term.
type page struct {
	s        *Stream
	waiter   Waiter
	removal  *stream.Removal
	term     uint64
	proposed time.Time // the first step

	window   stepWindow
	inFlight int
	outcomes chan stepOutcome // has room for all steps in flight
	ended    bool             // no further step is proposed
	unknown  bool             // a step may have been applied without a result
}

type stepOutcome struct {
	step     stream.Purge
	position int // among the steps that were in flight when it was proposed, from 1
	took     time.Duration
	result   *stream.Result
	err      error
}

// paged returns the waiter for a command that the local replica is about to propose.
func (s *Stream) paged(p *stream.Proposal, w Waiter) Waiter {
	if removal := stream.NewRemoval(p); removal != nil {
		return &page{s: s, waiter: w, removal: removal, term: s.status().Term, proposed: time.Now()}
	}
	return w
}

// Unwrap implements forward.Wrapper.
func (p *page) Unwrap() Waiter { return p.waiter }

// Done receives the first step's outcome on the shard's goroutine. That step ends its log entry (see stream.Weight), so the
// stream has not changed since.
func (p *page) Done(result any, err error) {
	s := p.s
	first, _ := result.(*stream.Result)
	switch m := s.Machine(); {
	case err != nil || first.Rest == nil:
		p.waiter.Done(result, err)
	case m == nil || s.c.Ctx.Err() != nil:
		p.waiter.Done(nil, ErrUnknown)
	default:
		s.republish(first)
		p.removal.Begin(first, m.State().LastSeq)
		p.window = newStepWindow(s.roundTrip(), 1, time.Since(p.proposed))
		if p.removal.IsPurge() {
			s.purgedAt.Store(new(time.Now()))
		}
		s.c.Go(func() {
			defer env{s.c}.TurnEnd()
			p.waiter.Done(p.run(m))
		})
	}
}

// run returns the page's combined result, or ErrUnknown. A definite error would deny the steps that were applied.
func (p *page) run(m *stream.Stream) (result any, err error) {
	defer panics.ContainAnd(p.s.c.opts.Logger, "removal steps", func() { result, err = nil, ErrUnknown })
	p.outcomes = make(chan stepOutcome, stepsInFlightMax)
	p.proposePlan(m)
	for p.inFlight > 0 {
		p.receive()
	}
	total, ok := p.removal.Result()
	if !ok || p.unknown && total.Rest != nil {
		return nil, ErrUnknown
	}
	if p.removal.IsPurge() {
		total.Seq = p.term // For ContinuePurge.
	}
	return total, nil
}

// plan returns the page's steps. A delete of large values is planned in advance, because an open view would pin memtables
// and disk blocks while the steps fill new ones.
func (p *page) plan(m *stream.Stream) iter.Seq[stream.Purge] {
	all := func(yield func(stream.Purge) bool) {
		view := m.Freeze()
		defer view.Release()
		p.removal.Plan(view)(yield)
	}
	if p.removal.IsPurge() || !p.removal.LargeValues() {
		return all
	}
	var steps []stream.Purge
	for step := range all {
		steps = append(steps, step)
		if len(steps) == largePageSteps {
			break
		}
	}
	return slices.Values(steps)
}

func (p *page) proposePlan(m *stream.Stream) {
	began := time.Now()
	for step := range p.plan(m) {
		for p.inFlight >= p.window.size || p.inFlight >= largeStepsMax && p.removal.LargeValues() {
			p.receive()
		}
		if p.ended || !p.propose(step) || time.Since(began) >= pageTime {
			return
		}
	}
}

// propose reports false if the step is refused. The next page's first step then returns the reason, if it persists.
func (p *page) propose(step stream.Purge) bool {
	command := stream.Proposal{Encoded: p.removal.Encode(&step)}
	settle, ok := p.s.admitStep(&command)
	if !ok {
		return false
	}
	position, proposed := p.inFlight+1, time.Now()
	w := WaiterFunc(func(result any, err error) {
		settle(result, err)
		r, _ := result.(*stream.Result)
		p.s.republish(r) // Here, so that a later put's copy cannot overtake these.
		p.outcomes <- stepOutcome{step, position, time.Since(proposed), r, err}
	})
	// The step must not wait for space, because the page's frozen view may keep that space in use.
	if err := (routed{p.s.group}).propose(p.term, command, forward.InTerm{Waiter: w}, false); err != nil {
		settle(nil, err)
		return false
	}
	p.inFlight++
	return true
}

// receive waits for the outcome of one step.
func (p *page) receive() {
	o := stepOutcome{err: ErrUnknown}
	select {
	case o = <-p.outcomes:
	case <-p.s.c.Ctx.Done():
	}
	p.inFlight--
	if o.err != nil {
		p.ended, p.unknown = true, p.unknown || Refusal(o.err) == nil
		return
	}
	p.window.observe(o.position, o.took)
	more := p.removal.Record(&o.step, o.result)
	p.ended = p.ended || !more
}

// admitStep applies the account's quota and pacing to a further step of a page, without waiting. If ok is true, the caller
// must call settle with the outcome.
func (s *Stream) admitStep(p *stream.Proposal) (settle func(result any, err error), ok bool) {
	release := func() {}
	if account := s.admission.account.Load(); account != nil && p.Stores() {
		if account.Suspended() != nil || !s.MarkersFit(p) {
			return nil, false
		}
		pass, ok := account.Enter(s.writeOf(p))
		if !ok {
			return nil, false
		}
		release = pass.Done
	}
	charged, refused := s.admit(p)
	if refused != nil {
		release()
		return nil, false
	}
	return func(result any, err error) {
		if charged != nil {
			charged(result, err)
		}
		release()
	}, true
}

// MarkersFit reports whether a step of a delete by filter leaves most of the account's free quota to other writes. A step
// with large markers is charged for all the keys that it may delete, however few match.
func (s *Stream) MarkersFit(p *stream.Proposal) bool {
	const headroom = 4
	growth := p.FilterGrowth()
	return growth == 0 || s.Fits(p, headroom*int(growth))
}

// ContinuePurge proposes the Rest of a purge's result. It fails with ErrUnavailable if the leader has changed, because
// a purge that resumed after an outage could race with its own rollback.
func (s *Stream) ContinuePurge(previous *stream.Result, w Waiter) {
	s.route.Propose(stream.Proposal{Encoded: stream.EncodePurge(previous.Rest)},
		forward.InTerm{Waiter: containedWaiter{w, s.c.opts.Logger}, Term: previous.Seq})
}

// purging reports whether this server is probably running a purge, which a leadership transfer would interrupt.
func (s *Stream) purging() bool {
	at := s.purgedAt.Load()
	return at != nil && time.Since(*at) < 3*pageTime
}

// republish publishes the copies of a result that no client's server receives. r may be nil.
func (s *Stream) republish(r *stream.Result) {
	if r != nil && len(r.Republish) > 0 && s.c.opts.Republish != nil {
		s.c.opts.Republish(s, r.Republish)
	}
}
