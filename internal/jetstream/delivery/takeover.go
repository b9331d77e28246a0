package delivery

import (
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// sequenceJump is added to the consumer sequence of a watcher that is recreated after a failover. The client sees a
// gap, and responds by creating a new consumer after the last revision that it received.
const sequenceJump = 1 << 32

// takeOver recreates a watcher whose server was lost, at the last position that server announced. It does nothing if
// another consumer now has the name. See failover.
func (s *Set) takeOver(source *stream.Stream, w *watcherState) {
	if feedsForeignMirror(&w.Config) && jumpAhead(source, &w.Config, w.Start) != 0 {
		return // The mirror asks for a new consumer, and is refused.
	}
	log := s.changeLog(source)
	w.Config.Readable = w.Readable
	replaced := w.Created != 0 && !source.Created().IsZero() && w.Created != source.Created().UnixNano()
	if h := source.History(); h != nil && w.History != "" && !h.Continues(w.History, w.Delivered.Stream) {
		replaced = true
	}
	view, expired := new(heldView), source.ExpiryBacklog()
	plan := func(r storage.Reader) consumer.Spec {
		if replaced && s.issuesRevisions() {
			return s.planOver(r, log, w)
		}
		spec := consumer.Spec{Config: w.Config, Start: w.Start, Delivered: w.Delivered, Receipt: w.Receipt, View: w.View}
		if planted.WatchSkips.On() {
			spec.Delivered.Stream = r.State().LastSeq
		}
		from := max(w.Start.Seq, spec.Delivered.Stream+1, s.group.Config().FirstSeq)
		if w.View.Revision == 0 { // An earlier release records only this much of the view.
			from = max(from, w.Start.Snap+1)
		}
		if log != nil && consumer.IsWatcher(&w.Config) {
			spec.FeedStart.Log = log
			s.planView(r, &spec, from)
			if from <= spec.View.Revision {
				view.hold(source, r, w.Config.Name, &spec, expired)
			}
		}
		// Force the client to create a new consumer (see sequenceJump) in three cases:
		//   - The stream has lost what the client has seen, as a memory stream does; see CheckHistory.
		//   - Changes after the announced position are no longer stored. The client may have received them before the
		//     failover. Only its own create request shows its exact position, and so whether it missed any.
		//   - The watcher is a pull consumer. Its client keeps reading briefly after a sequence mismatch, so it could
		//     accept a wrong message if consumer sequences were reused.
		incomplete := spec.FeedStart.Skipped != consumer.Gap{} || spec.Dropped
		lost := s.group.IsLeader() && w.Delivered.Stream > r.State().LastSeq
		_, asksForGaps := w.Config.View()
		if w.Delivered.Consumer > 0 && (incomplete || lost || w.Pull != nil) || incomplete && (asksForGaps || s.group.Config().StrictResume()) {
			spec.Delivered.Consumer += sequenceJump
			spec.FeedStart.Skipped = consumer.Gap{}
		}
		return spec
	}
	c, _ := s.beginLocal(source, s.sched.clock.now(), func(r storage.Reader) consumer.Spec {
		spec := plan(r)
		spec.TakenOver = true
		return spec
	}, &w.Config)
	if c == nil {
		return
	}
	c.locked(func() { c.takenOver = true })
	c.chargeView(view)
	c.beginView()
	if w.Pull != nil {
		c.resumePulls(w.Pull)
	} else {
		s.svc.failover.announceNow(c)
	}
	c.wake()
}

// watched implements consumer.Watched.
type watched struct{ Group }

func (w watched) Current() bool      { return w.Config().StaleReads() || w.Progress().UpToDate() }
func (w watched) StrictResume() bool { return w.Config().StrictResume() }

// doubtDeliveries is called when the client may have missed messages. The consumer reacts after a delay, so that a
// message which is dropped repeatedly causes no busy loop.
func (c *Consumer) doubtDeliveries() {
	if c.pushWatcher && !c.doubted.Swap(true) {
		c.set.sched.wakeAt(c, c.set.sched.clock.in(interestDelay))
	}
}
