package consumer

import (
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

const (
	eventHeader = "NATS/1.0 100 " + api.RemovalsDescription + "\r\n\r\n"

	// An event ends with the removal that makes it about eventBytes long, so that it fits a leaf node's max_payload.
	eventBytes      = 16 << 10
	removalOverhead = 96
)

// Replica describes the replica that serves a feed.
type Replica struct {
	Epoch    string
	Uptime   time.Duration
	Branched func() bool // reports whether the epoch has changed since the last call
	Rules    func() api.OriginRules
}

// events is the state of a consumer that has asked for the feed; see api.FeedMode.
type events struct {
	mode     api.FeedMode
	branched func() bool
	start    *api.FeedStart // until it is sent

	rules     func() api.OriginRules // nil unless the reader is a copy
	sentRules api.OriginRules

	at    changelog.RemovalCursor
	first uint64 // the first Raft log entry after at with a removal to report, or 0
}

// newEvents returns nil unless the consumer asks for the feed and its stream has a change log.
func newEvents(r storage.Reader, spec *Spec) *events {
	cfg, log := &spec.Config, spec.FeedStart.Log.At(r)
	if cfg.FeedMode() == "" || log == nil {
		return nil
	}
	scope := api.ShortHash(strings.Join(slices.Sorted(slices.Values(Filters(cfg))), " "))
	e := &events{mode: cfg.FeedMode(), branched: spec.Replica.Branched, at: log.RemovalsEnd(),
		start: &api.FeedStart{From: ResumePoint(r, spec.FeedStart.Log, cfg), Epoch: spec.Replica.Epoch, Scope: scope, Uptime: spec.Replica.Uptime}}
	if cfg.WantsDeadlines() {
		e.rules = spec.Replica.Rules
	}
	if from, since := e.start.From, cfg.FeedSince(); from > 0 && since <= e.at.After && spec.Delivered.Consumer == 0 {
		e.at = changelog.RemovalCursor{After: max(from-1, since, spec.View.Revision)}
	}
	return e
}

// HasFeed reports whether the consumer sends api.FeedEvents.
func (c *Consumer) HasFeed() bool { return c.events != nil }

// KeyRemoved reports a changelog.KeyRemoval that matches the filters, and returns whether a turn must send it.
func (c *Consumer) KeyRemoved(entry uint64, visible bool) (wake bool) {
	e := c.events
	if e == nil || e.mode == api.FeedMarkers || e.mode == api.FeedValues && !visible {
		return false
	}
	if e.first == 0 {
		e.first = entry
	}
	return true
}

// unread returns where the removals to report begin. It passes over those of other keys, so that their eviction does not
// make this feed incomplete. A mirror reads them all, because no observer is notified of a purge of retained values.
func (e *events) unread(log *changelog.Log) changelog.RemovalCursor {
	switch {
	case e.mode == api.FeedMarkers:
	case e.mode == api.FeedRevisions || !log.Observed(e.at):
		return e.at
	case e.first != 0:
		return changelog.RemovalCursor{After: e.at.After, Entry: e.first - 1}
	}
	return log.RemovalsEnd()
}

// report sends what the client must know before the next message or heartbeat.
func (c *Consumer) report(t *Turn) {
	e, f := c.events, c.source.feed
	log := f.log.At(t.Reader)
	ev := api.FeedEvent{Revision: log.RemovalsEnd().After, Start: e.start, NewEpoch: e.branched()}
	complete := true
	if at := e.unread(log); at != log.RemovalsEnd() {
		ev.Keys, complete = log.Removals(t.Reader, e.mode, c.Filters(), at)
	}
	if f.lost != (Gap{}) {
		ev.Gap = describeGap(t.Reader, c.Filters(), f.lost)
	}
	ev.Incomplete = !complete || f.incomplete || ev.NewEpoch
	e.at, e.first, e.start, f.lost, f.incomplete = log.RemovalsEnd(), 0, nil, Gap{}, false
	if e.rules != nil && e.rules() != e.sentRules {
		e.sentRules = e.rules()
		ev.Rules = &e.sentRules
	}
	if ev.Start != nil || ev.Rules != nil || ev.Incomplete || len(ev.Keys) > 0 || c.receipt.doubt {
		c.sendEvent(t, ev)
	}
}

// sendEvent sends an event, in several parts if it is large.
func (c *Consumer) sendEvent(t *Turn, ev api.FeedEvent) {
	for keys, more := ev.Keys, true; more; ev = (api.FeedEvent{Revision: ev.Revision}) {
		n := 0
		for size := 0; n < len(keys) && size < eventBytes; n++ {
			size += removalOverhead + len(keys[n].Subject)
		}
		ev.Keys, keys, more = keys[:n], keys[n:], n < len(keys)
		c.acks.delivered.Consumer++
		ev.Seq, ev.Current = c.acks.delivered.Consumer, !more && c.source.pending() == 0
		body, _ := json.Marshal(&ev) // Numbers and strings are always encodable.
		t.Out = append(t.Out, Out{To: c.deliverTo, Subject: c.deliverTo, Header: []byte(eventHeader), Data: body})
		c.countFlow(t, len(body))
	}
	c.receipt.doubt = false
}

func describeGap(r storage.Reader, filters []string, g Gap) *api.FeedGap {
	v := changelog.LoadVanished(r)
	return &api.FeedGap{Seqs: api.SeqSpan{g.From, g.Through}, Deletes: v == nil || v.Highest(filters) >= g.From}
}
