package stream

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
)

// Removals returns the log of messages that were recently removed from this replica. Use it only inside View.
func (s *Stream) Removals() *consumer.RemovalLog { return &s.removals }

// logRemovals starts to collect the messages that a command removes, for consumers that ask for removal events. The
// caller must call end afterwards. Sequences that the command skips count as removed.
func (a *apply) logRemovals() (end func()) {
	events, last := len(a.s.events), a.tx.State().LastSeq
	return func() {
		var seqs []uint64
		for _, e := range a.s.events[events:] {
			if e.Removed {
				seqs = append(seqs, e.Seq)
			}
		}
		a.flushReported()
		a.appendRemovals(seqs, last, a.tx.State().LastSeq)
	}
}

// appendRemovals logs the removal of seqs, and of the sequences in (last, after].
func (a *apply) appendRemovals(seqs []uint64, last, after uint64) {
	slices.Sort(seqs)
	var spans []api.SeqSpan
	for _, seq := range seqs {
		spans = api.AppendSeq(spans, seq)
	}
	if after > last {
		spans = append(spans, api.SeqSpan{last + 1, after})
	}
	for part := range slices.Chunk(spans, consumer.RemovalSpansMax) {
		a.removals = append(a.removals, api.Removal{After: after, Time: a.now(), Seqs: slices.Clone(part)})
	}
}

// reportRemoved is logRemovals for single messages. Those that go between the same two revisions share one event, so
// that a large expiry does not overflow the log.
func (a *apply) reportRemoved(seqs ...uint64) {
	if last := a.tx.State().LastSeq; last != a.reportedAfter {
		a.flushReported()
		a.reportedAfter = last
	}
	a.reported = append(a.reported, seqs...)
}

func (a *apply) flushReported() {
	if len(a.reported) > 0 {
		a.appendRemovals(a.reported, a.reportedAfter, a.reportedAfter)
		a.reported = nil
	}
}

// logsRollup reports whether a rollup needs a removal event. The purge of one key in a bucket does not, because the
// change log describes the revisions that it erases.
func (a *apply) logsRollup(p *publish) bool {
	return a.s.observers.changes.log.Load() == nil || p.rollup == rollupAll || subject.HasWildcard(p.name)
}
