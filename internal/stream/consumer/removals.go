package consumer

import (
	"encoding/json"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

const (
	// removalLogBytes bounds a RemovalLog. It is enough for 4,096 small removals, or for several steps of a purge whose
	// sequences are not contiguous.
	removalLogBytes = 256 << 10

	erasedPerEvent = 256
	erasedPerTurn  = 32 * erasedPerEvent // more are not reported, so that a turn stays short
)

// RemovalLog holds a replica's latest purges, message deletes and rollups. Like the change log, it is derived from
// applied commands, starts empty, and is guarded by the stream's lock.
type RemovalLog struct {
	entries []api.Removal
	dropped uint64 // the number of evicted entries, which is the position of entries[0]
	bytes   int
}

func removalBytes(r *api.Removal) int { return 48 + 16*len(r.Seqs) }

// Append adds a removal and evicts the oldest ones.
func (l *RemovalLog) Append(r api.Removal) {
	l.entries, l.bytes = append(l.entries, r), l.bytes+removalBytes(&r)
	for l.bytes > removalLogBytes {
		l.bytes -= removalBytes(&l.entries[0])
		l.entries[0] = api.Removal{}
		l.entries, l.dropped = l.entries[1:], l.dropped+1
	}
}

// RemovalFeed tracks which removals have been reported to a consumer that asked for api.RemovalEvents.
type RemovalFeed struct {
	log     *RemovalLog
	next    uint64        // the position in log of the next removal to report
	new     []api.Removal // a copy of the log from next on; see Collect
	end     uint64        // the position after new
	after   uint64        // removals up to this sequence precede the consumer's start, and are not reported
	scanned uint64        // erased revisions up to this one have been reported
}

// NewRemovalFeed returns the feed for a new consumer, or nil if it does not ask for one.
func NewRemovalFeed(log *RemovalLog, spec *Spec) *RemovalFeed {
	if !spec.Config.WantsRemovals() {
		return nil
	}
	after := max(spec.Start.Seq, 1) - 1
	switch {
	case spec.Delivered.Consumer > 0: // The consumer has failed over.
		after = spec.Delivered.Stream
	case spec.Config.OptStartSeq > 0: // spec.Start may already be past the removed messages.
		after = spec.Config.OptStartSeq - 1
	}
	return &RemovalFeed{log: log, after: after, scanned: after}
}

// Collect copies the removals for the next call of Report. The caller holds the stream's lock, in the state that the
// turn will read.
func (f *RemovalFeed) Collect() {
	l := f.log
	f.new, f.end = slices.Clone(l.entries[max(f.next, l.dropped)-l.dropped:]), l.dropped+uint64(len(l.entries))
}

// Report inserts the new removal events before the messages of the turn t that c has just run, so that the client
// learns why a revision is missing before it receives the next one.
func (f *RemovalFeed) Report(c *Consumer, t *Turn) {
	if !c.bound || t.Err != nil || len(c.Filters()) > 0 { // Permissions may have added filters after checkRemovals.
		return
	}
	var out []Out
	send := func(events api.RemovalEvents) {
		body, _ := json.Marshal(events) // Numbers and strings are always encodable.
		out = append(out, Out{To: c.deliverTo, Queue: c.cfg.DeliverGroup, Subject: c.deliverTo, Data: body,
			Header: []byte("NATS/1.0 100 " + api.RemovalsDescription + "\r\n\r\n")})
	}
	for erased := range slices.Chunk(f.erased(c, t.Reader), erasedPerEvent) {
		send(api.RemovalEvents{Erased: erased})
	}
	for _, r := range f.new {
		if r.After >= f.after {
			send(api.RemovalEvents{Removals: []api.Removal{r}})
		}
	}
	f.next, f.new = f.end, nil
	t.Out = slices.Insert(t.Out, 0, out...)
}

// erased returns the erased revisions that the consumer has passed since the last call.
func (f *RemovalFeed) erased(c *Consumer, r storage.Reader) (all []api.Erased) {
	passed := r.State().LastSeq
	if c.Pending() > 0 {
		passed = c.acks.Delivered().Stream
	}
	if c.source.feed == nil || passed <= f.scanned {
		return nil
	}
	c.source.feed.log.At(r).Erased(r, &c.source.feed.selector, f.scanned+1, passed, func(m storage.Message) bool {
		all = append(all, api.Erased{Seq: m.Seq, Time: m.Time, Subject: m.Subject})
		return len(all) < erasedPerTurn
	})
	f.scanned = passed
	return all
}

// checkRemovals restricts removal events to consumers that may read the whole stream, because events are not filtered.
func checkRemovals(cfg *api.ConsumerConfig, stream *api.StreamConfig, _ Limits) *api.Error {
	if cfg.WantsRemovals() && (cfg.Durable != "" || cfg.Replicas > 1 || cfg.DeliverSubject == "" || !IsWatcher(cfg) ||
		len(Filters(cfg)) > 0 || stream.Retention != api.LimitsRetention) {
		return api.ErrInvalidPolicy.With(api.MetadataRemovals +
			" requires an ephemeral push consumer without filters or acknowledgements, on a stream with limits retention")
	}
	return nil
}
