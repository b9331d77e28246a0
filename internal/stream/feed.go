package stream

import (
	"errors"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
)

// purgeCause distinguishes a purge from a client's compaction, which purges one deleted key.
func (a *apply) purgeCause(filter string) removalCause {
	if a.s.HasFeed() && subject.ValidLiteral(filter) && header.IsMarker(newestIn(a.tx, filter).Header) {
		return byCompaction
	}
	return byPurge
}

// feedRemoval records a removal for the feed unless a new revision of the key caused it, and completes its event.
func (a *apply) feedRemoval(e *Event, why reason) {
	rec := &a.s.observers.changes
	if e.Subject == why.replacing {
		return
	}
	if !a.s.HasFeed() {
		rec.missed = true
		return
	}
	left, ok := a.tx.Subject(e.Subject)
	e.Entry, e.Visible = rec.entry, why.cause != byCompaction && left.Last < e.Seq
	e.Dropped = e.Visible && (why.cause == byMissedMarker || why.cause == byPurge && a.set.Config.Mirror != nil)
	rec.removals = append(rec.removals, changelog.KeyRemoval{Visible: e.Visible, Dropped: e.Dropped, KeyRemoval: api.KeyRemoval{
		Subject: e.Subject, Seq: e.Seq, After: a.tx.State().LastSeq, Single: ok && left.First < e.Seq, Purged: why.cause == byPurge,
	}})
}

// Erased implements changelog.ErasureObserver. A purge marker needs no removal, because copies apply it themselves.
func (t *retainer) Erased(subj string, seq uint64) {
	if rec := &t.a.s.observers.changes; t.storing == "" && t.a.s.HasFeed() {
		rec.removals = append(rec.removals, changelog.KeyRemoval{
			KeyRemoval: api.KeyRemoval{Subject: subj, Seq: seq, After: t.State().LastSeq, Purged: true},
		})
	}
}

// HasFeed reports whether this replica can serve the feed, which needs a change log. Any goroutine may call it.
func (s *Stream) HasFeed() bool { return s.observers.changes.log.Load() != nil }

// WatchEpoch returns the current epoch, and a cheap function that reports whether it has changed since the last call.
func (s *Stream) WatchEpoch() (epoch string, changed func() bool) {
	branch := func() string {
		if h := s.lineage.Load().History; h != nil {
			return h.ID
		}
		return ""
	}
	seen := branch()
	if h := s.History(); h != nil {
		epoch = h.ID
	}
	return epoch, func() bool {
		was := seen
		seen = branch()
		return seen != was
	}
}

// FeedPage reads the feed from a revision on. HasFeed must be true.
func (s *Stream) FeedPage(c *consumer.PageCursor, filters []string, from uint64) (p consumer.Page, err error) {
	var view *FrozenView
	err = s.View(func(r storage.Reader) {
		var ok bool
		if p, ok = c.ReadRecent(r, s.observers.changes.log.Load(), filters, from); !ok {
			view = s.FreezeView()
		}
	})
	if view == nil {
		return p, err
	}
	defer view.Release()
	scanner, _ := view.Frozen.(storage.Scanner)
	p, err = c.Read(view, scanner, view.log, filters, from)
	return p, errors.Join(err, view.Err())
}
