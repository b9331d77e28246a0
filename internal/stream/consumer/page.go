package consumer

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/search"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// PageCursor is the state of a reader that takes the feed in pages instead of through a consumer, as mirrors and sources
// in the origin's account do. Any replica can serve the next page. Its JSON keys are part of the peer protocol.
type PageCursor struct {
	Mode     api.FeedMode            `json:"mode"`
	Since    uint64                  `json:"since,omitempty"` // see api.MetadataFeedSince
	Removals changelog.RemovalCursor `json:"removals"`
}

// Page is a part of the feed.
type Page struct {
	Event   api.FeedEvent // precedes Msgs; its Current is as of their end
	Msgs    []storage.Message
	Through uint64 // there are no other changes up to this revision
	Next    changelog.RemovalCursor

	bytes int
}

// A page ends with the message that reaches either limit.
const (
	pageMsgsMax  = 256
	pageBytesMax = 1 << 20
)

// fill adds the messages up to revision last that next finds, as far as they fit. next returns the zero Message at the
// end, and false if it cannot tell.
func (p *Page) fill(last uint64, next func(from uint64) (storage.Message, bool)) {
	for p.wants(last) {
		switch m, ok := next(p.Through + 1); {
		case !ok:
			return
		case m.Seq == 0 || m.Seq > last:
			p.Through = last
		default:
			p.add(m)
		}
	}
}

// wants reports whether the page ends before revision last, and has room for another message.
func (p *Page) wants(last uint64) bool {
	return p.Through < last && len(p.Msgs) < pageMsgsMax && p.bytes < pageBytesMax
}

func (p *Page) add(m storage.Message) {
	p.Msgs, p.Through, p.bytes = append(p.Msgs, m), m.Seq, p.bytes+len(m.Header)+len(m.Data)
}

// scan adds stored messages up to revision last in one pass, which is much cheaper than a search and a load for each.
// It ends at the first message that matches no filter, because the next match may be far away. The caller must then call
// fill, which completes the page and reports a message that the scan could not read.
func (p *Page) scan(s storage.Scanner, filters []string, last uint64) {
	if s == nil || !p.wants(last) {
		return
	}
	matches := search.Matcher(filters)
	_ = s.Scan(nil, p.Through+1, pageMsgsMax-len(p.Msgs), func(m *storage.Message) bool {
		if m.Seq > last || !matches(m.Subject) {
			return false
		}
		p.add(*m)
		return p.wants(last)
	})
}

// ReadRecent is Read under the stream's lock. It returns false if the page needs a frozen view.
func (c *PageCursor) ReadRecent(r storage.Reader, log *changelog.Log, filters []string, from uint64) (p Page, ok bool) {
	if from <= c.Since || from < log.Floor() || log.Last() >= from+briefSpan || c.Mode != api.FeedMarkers && !log.HasRemovals(c.Removals) {
		return p, false
	}
	p.Through = from - 1
	c.finish(r, log, filters, &p)
	return p, true
}

// Read returns the page that starts at revision from. r and log are a frozen view. s scans that view, or is nil.
func (c *PageCursor) Read(r storage.Reader, s storage.Scanner, log *changelog.Log, filters []string, from uint64) (p Page, err error) {
	p.Through = from - 1
	stored := func(from uint64) (m storage.Message, _ bool) {
		if seq, _, ok := r.NextSeq(filters, from); ok && err == nil {
			m, err = r.Load(seq)
		}
		return m, err == nil
	}
	initial := min(c.Since, r.State().LastSeq)
	p.scan(s, filters, initial)
	p.fill(initial, stored)
	window, older := log.Floor(), stored
	if archive := changelog.OpenArchive(r); archive != nil && err == nil {
		var plan changelog.Plan
		s = nil                                                 // It would omit the archived revisions.
		window, archive.Resume = min(window, archive.Resume), 0 // See feed.salvageFrom.
		older = func(from uint64) (storage.Message, bool) {
			m, _, inside := plan.Next(archive, filters, from)
			err = archive.Err()
			return m, inside
		}
	}
	before, n := p.Through, len(p.Msgs)
	p.scan(s, filters, window-1)
	p.fill(window-1, older)
	if uint64(len(p.Msgs)-n) < p.Through-before && !unaffected(r, log, filters, before+1, p.Through+1) {
		p.Event.Gap = describeGap(r, filters, Gap{before + 1, window - 1})
	}
	p.fill(log.Floor()-1, older)
	c.finish(r, log, filters, &p)
	return p, err
}

// finish adds the changes from the change log, and the removals.
func (c *PageCursor) finish(r storage.Reader, log *changelog.Log, filters []string, p *Page) {
	last, complete := r.State().LastSeq, true
	selector := changelog.Selector{Filters: filters, Since: last + 1}
	p.fill(last, func(from uint64) (storage.Message, bool) { return log.Next(&selector, from) })
	p.Next = log.RemovalsEnd()
	if p.Next.After < c.Removals.After || p.Next.Entry < c.Removals.Entry {
		p.Next = c.Removals // This replica is behind the one that served the previous page.
	} else {
		p.Event.Keys, complete = log.Removals(r, c.Mode, filters, c.Removals)
	}
	p.Event.Revision, p.Event.Current, p.Event.Incomplete = last, p.Through == last, !complete || p.Event.Gap != nil
}
