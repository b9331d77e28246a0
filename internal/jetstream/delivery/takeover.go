package delivery

import (
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// sequenceJump is added to the consumer sequence of a recreated watcher to make its client resume by itself.
const sequenceJump = 1 << 32

// takeOver recreates a lost watcher at its announced position, unless its name has been taken meanwhile. See failover.
func (s *Set) takeOver(source *stream.Stream, w *watcherState) {
	log := s.changeLog(source)
	plan := func(r storage.Reader) consumer.Spec {
		spec := consumer.Spec{Config: w.Config, Start: w.Start, Delivered: w.Delivered}
		if planted.WatchSkips.On() {
			spec.Delivered.Stream = r.State().LastSeq
		}
		from := max(w.Start.Seq, w.Start.Snap+1, spec.Delivered.Stream+1)
		if log != nil && consumer.IsWatcher(&w.Config) {
			spec.Window = consumer.PlanResume(r, log, &w.Config, max(from, s.group.Config().FirstSeq))
		}
		// Only the client knows its exact position, so the client's own resume request determines whether changes were
		// missed, and is counted as a skip or refused. A pull client must not receive the old consumer sequence numbers
		// at all: it keeps reading briefly after a mismatch, and would accept a message whose number happens to match.
		incomplete := spec.Window.Skipped != consumer.Gap{}
		if w.Delivered.Consumer > 0 && (incomplete || w.Pull != nil) || incomplete && s.group.Config().StrictResume() {
			spec.Delivered.Consumer += sequenceJump
			spec.Window.Skipped = consumer.Gap{}
		}
		return spec
	}
	c, _ := s.beginLocal(source, s.sched.clock.now(), plan, &w.Config)
	if c == nil {
		return
	}
	if w.Pull != nil {
		c.resumePulls(w.Pull)
	} else {
		s.svc.failover.announceNow(c)
	}
	c.wake()
}
