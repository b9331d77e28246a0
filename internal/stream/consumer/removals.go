package consumer

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

const (
	// removalLogBytes bounds a RemovalLog. It is enough for 4,096 small removals, or for several steps of a purge whose
	// sequences are not contiguous.
	removalLogBytes = 256 << 10

	// RemovalSpansMax bounds the size of one api.Removal. A larger removal becomes several.
	RemovalSpansMax = 1024

	erasedPerEvent = 256
	erasedPerTurn  = 32 * erasedPerEvent // more are not reported, so that a turn stays short
)

// RemovalLog holds a replica's latest purges, message deletes and rollups. Like the change log, it is derived from
// applied commands, starts empty, and is guarded by the stream's lock.
type RemovalLog struct {
	entries []api.Removal
	dropped uint64 // the number of evicted entries, which is the position of entries[0]
	bytes   int
	floor   uint64 // it has every removal whose After is at least this
}

// Restart empties the log, because the stream's state was loaded. last is its last sequence.
func (l *RemovalLog) Restart(last uint64) {
	*l = RemovalLog{dropped: l.dropped + uint64(len(l.entries)) + 1} // One more, so that every reader notices.
	if last > 0 {
		l.floor = last + 1
	}
}

func removalBytes(r *api.Removal) int { return 48 + 16*len(r.Seqs) }

// Append adds a removal and evicts the oldest ones.
func (l *RemovalLog) Append(r api.Removal) {
	l.entries, l.bytes = append(l.entries, r), l.bytes+removalBytes(&r)
	for l.bytes > removalLogBytes {
		l.bytes -= removalBytes(&l.entries[0])
		l.floor = l.entries[0].After + 1
		l.entries[0] = api.Removal{}
		l.entries, l.dropped = l.entries[1:], l.dropped+1
	}
}

// Since returns a copy of the removals that the log still has from a position on, and the position after them.
func (l *RemovalLog) Since(position uint64) (removals []api.Removal, end uint64) {
	return slices.Clone(l.entries[max(position, l.dropped)-l.dropped:]), l.dropped + uint64(len(l.entries))
}

// RemovalFeed tracks which removals have been reported to a consumer that asked for api.RemovalEvents.
type RemovalFeed struct {
	log     *RemovalLog
	next    uint64        // the position in log of the next removal to report
	new     []api.Removal // a copy of the log from next on; see Collect
	end     uint64        // the position after new
	after   uint64        // removals before this sequence are reported, or precede the consumer's start
	floor   uint64        // if above after, the removals before it must come from the retention window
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
	f.new, f.end = l.Since(f.next)
	f.floor = 0
	if f.next < l.dropped {
		f.floor = l.floor
	}
}

// Brief is Consumer.Brief for the next call of Report. f may be nil.
func (f *RemovalFeed) Brief() bool { return f == nil || f.floor <= f.after }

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
			Header: []byte(eventHeader)})
	}
	last := t.Reader.State().LastSeq
	passed := last
	if c.Pending() > 0 {
		passed = c.acks.Delivered().Stream
	}
	for erased := range slices.Chunk(f.erased(c, t.Reader, passed), erasedPerEvent) {
		send(api.RemovalEvents{Erased: erased})
	}
	removals, caughtUp := f.retained(t.Reader, passed)
	if caughtUp {
		removals = append(removals, slices.DeleteFunc(f.new, func(r api.Removal) bool { return r.After < f.after })...)
		f.next, f.after = f.end, max(f.after, last)
	}
	for _, r := range removals {
		send(api.RemovalEvents{Removals: []api.Removal{r}})
	}
	f.new, t.Out = nil, slices.Insert(t.Out, 0, out...)
}

// retained returns the removals up to sequence passed that the log lacks and the retention window has. caughtUp is false
// if more of them follow. Expiries and the effects of a message are omitted, because the client computes those.
func (f *RemovalFeed) retained(r storage.Reader, passed uint64) (all []api.Removal, caughtUp bool) {
	if f.Brief() {
		return nil, true
	}
	a := changelog.OpenArchive(r)
	if a == nil || !a.Linked {
		return nil, true
	}
	add := func(rec *changelog.Record) {
		if n := len(all); n == 0 || all[n-1].After != rec.After || all[n-1].Time != rec.Removed || len(all[n-1].Seqs) == RemovalSpansMax {
			all = append(all, api.Removal{After: rec.After, Time: rec.Removed})
		}
		last := &all[len(all)-1]
		last.Seqs = api.AppendSeq(last.Seqs, rec.Seq)
	}
	var expired changelog.Record // the previous one
	// A window that starts too late may still explain everything. The client checks that against the message count.
	a.Removed(f.after, min(passed, f.floor-1), func(rec *changelog.Record) bool {
		switch {
		case rec.Is(changelog.Displaced):
		case !rec.Is(changelog.Expired):
			add(rec)
		default:
			if expired.Subject == rec.Subject && expired.After == rec.After { // It may have ended with its key.
				add(&expired)
			}
			expired = *rec
		}
		return true
	})
	for _, removal := range all {
		slices.SortFunc(removal.Seqs, func(a, b api.SeqSpan) int { return cmp.Compare(a.First(), b.First()) })
	}
	if caughtUp = passed+1 >= f.floor; !caughtUp {
		f.after = max(f.after, passed+1)
	}
	return all, caughtUp
}

// erased returns the erased revisions that the consumer has passed since the last call.
func (f *RemovalFeed) erased(c *Consumer, r storage.Reader, passed uint64) (all []api.Erased) {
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
