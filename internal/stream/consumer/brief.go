package consumer

import "github.com/cleatkv/cleat/internal/storage"

// briefSpan is the number of sequences that a brief turn may have to search.
const briefSpan = 2048

// Brief reports whether the work of the next turn is bounded however large the stream is, so that it may run under the
// stream's lock. Any other turn must run on a frozen view.
func (c *Consumer) Brief(r storage.Reader) bool {
	s := &c.source
	if c.events != nil && !s.feed.log.HasRemovals(c.events.unread(s.feed.log)) {
		return false
	}
	return s.first == nil && s.cursor.brief(r) && (s.feed == nil || s.feed.brief())
}

func (c *Cursor) brief(r storage.Reader) bool {
	if c.pending == 0 || c.pending == 1 && c.hint != 0 || len(c.filters) == 0 && c.snap == 0 {
		return true
	}
	st := r.State()
	return st.Msgs <= c.pending+briefSpan || st.LastSeq < c.next+c.pending+briefSpan
}

func (f *feed) brief() bool {
	if f.pending == 0 {
		return true
	}
	floor, last := f.log.Floor(), f.log.Last()
	if f.archived || f.next < floor {
		return false
	}
	// Another stream can evict the oldest changes during the turn, so a watcher that lags needs some distance from them.
	return last < f.next+briefSpan || last < f.next+f.pending+briefSpan && f.next >= floor+briefSpan
}
