package mirror

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// A mirror ends keys by itself while its origin is away, so it needs each message's deadline and the origin's rules. cleat
// reports both from 0.10 on. For other origins, they follow from the TTL header and the stream's configuration.

// terms is a copier's knowledge of stream.Origin. The turn that is running owns it.
type terms struct {
	rules    api.OriginRules
	reported *api.OriginState // the state from which rules were last taken
	nextAsk  time.Time        // for an origin that reports no rules

	proposed stream.Origin
	recorded bool // the destination has a record, or is about to

	// The pruner shares these. It polls an origin that reports no rules, because a request that is denied would delay the copy.
	unreported atomic.Bool
	polled     atomic.Pointer[api.OriginRules] // not yet taken by a turn
	polledAt   atomic.Pointer[time.Time]       // when the last answered request was sent
}

// followsTerms reports whether a bucket copies a bucket.
func (c *copier) followsTerms() bool {
	return c.feed.Mode != ""
}

// originReportsTerms reports whether pages have exact deadlines, provided that followsTerms is true.
func (c *copier) originReportsTerms() bool {
	return c.source.Here() || c.origin != nil && c.origin.Rules != nil
}

// alignTerms continues from what the destination has recorded.
func (c *copier) alignTerms(target *stream.Stream) {
	t := &c.terms
	t.proposed, t.recorded = target.Origin(c.key)
	t.rules = cmp.Or(t.rules, t.proposed.Rules)
	if o := c.origin; o != t.reported && o != nil && o.Rules != nil {
		t.rules, t.reported = *o.Rules, o
	}
}

// followTerms proposes the origin's rules if they have changed, ahead of the messages of a page.
func (c *copier) followTerms(pg *page) error {
	t := &c.terms
	t.rules = *cmp.Or(pg.rules, &t.rules)
	for i := range pg.events {
		t.rules = *cmp.Or(pg.events[i].Rules, &t.rules)
	}
	if unreported := c.pruner != nil && !c.originReportsTerms(); t.unreported.Swap(unreported) != unreported {
		loop.Wake(c.pruner.wake)
	}
	if polled := t.polled.Swap(nil); polled != nil && polled.MaxAge != t.rules.MaxAge {
		t.rules = *polled
	}
	if !c.followsTerms() || len(pg.msgs) == 0 && (!c.mirror || c.follow != nil) {
		return nil
	}
	if err := c.askForRules(pg); err != nil {
		return err
	}
	if next := (stream.Origin{Rules: t.rules, CatchUp: c.catchUp.through}); next != t.proposed || !t.recorded {
		t.proposed, t.recorded = next, true
		c.buf = stream.EncodeOrigin(c.key, next)
		c.offer(c.prev)
	}
	return nil
}

// askForRules reads the configuration of an origin that reports no rules, if a page has a message that needs them.
func (c *copier) askForRules(pg *page) error {
	t := &c.terms
	timed := func(m storage.Message) bool { return c.impliedDeadline(&m) != 0 }
	if !c.mirror || c.originReportsTerms() || time.Now().Before(t.nextAsk) || !slices.ContainsFunc(pg.msgs, timed) {
		return nil
	}
	if err := c.detach(waitConsumer); err != nil {
		return err
	}
	t.nextAsk = time.Now().Add(pollMax)
	if info := c.originInfo(); info != nil {
		t.rules = api.RulesOf(&info.Config)
	} else {
		t.nextAsk = time.Now().Add(pollBlind) // The request may be denied, and then delays the copy each time.
	}
	return nil
}

// pollRules reads the TTL of an origin that reports no rules. It asks often enough that a TTL which was raised before an
// outage is seldom outdated.
func (p *pruner) pollRules() {
	t, now := &p.c.terms, time.Now()
	if p.c.hasError() && t.polledAt.Load() != nil {
		p.rulesDue = now
	}
	if !t.unreported.Load() || p.c.hasError() || now.Before(p.rulesDue) {
		return
	}
	info := p.c.originInfo()
	switch {
	case info == nil && t.polledAt.Load() == nil:
		p.rulesDue = now.Add(pollBlind)
	case info == nil:
		p.rulesDue = now.Add(pollMin)
	case info.Config.Retention != api.LimitsRetention:
		p.rulesDue = now.Add(pollBlind) // Its mirror is meant to keep what it removes.
	default:
		p.rulesDue = now.Add(min(max(cmp.Or(info.Config.MaxAge/10, pollMax), pollMin), pollMax))
		t.polled.Store(new(api.RulesOf(&info.Config)))
		t.polledAt.Store(&now)
		p.c.kick()
	}
}

// confirmedRules reports whether the destination has had the time to record the rules of an origin that is back since the
// given time.
func (c *copier) confirmedRules(back time.Time) bool {
	if t := &c.terms; t.unreported.Load() {
		at := t.polledAt.Load()
		fresh := at != nil && at.Sub(back) >= outageSettles
		return fresh && t.polled.Load() == nil && c.quiet()
	}
	return time.Since(back) >= outageSettles
}

func (c *copier) impliedDeadline(m *storage.Message) int64 {
	var history *api.History
	if c.origin != nil {
		history = c.origin.History
	}
	return stream.ImpliedDeadline(m, history)
}

// deadlineOf returns the deadline that a message has in a mirror's origin. If timed is false, the mirror's own settings
// decide.
func (c *copier) deadlineOf(m *storage.Message) (expires int64, timed bool) {
	switch {
	case m.Expires == 0 && !header.Has(m.Header, header.TTL), !c.followsTerms():
		return 0, false
	case c.originReportsTerms():
		return m.Expires, true
	case c.terms.rules.KeyTTLs:
		expires = c.impliedDeadline(m)
	}
	return expires, expires != 0
}
